package locker

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/locker/locker/internal/polling"
)

// A full semaphore is polled at about 40 slots a second, however many callers wait.
const (
	pollPerSlot     = 30 * time.Millisecond
	minPollInterval = 250 * time.Millisecond
)

func (sem *semaphore) pollInterval() time.Duration {
	interval := max(minPollInterval, time.Duration(sem.permits)*pollPerSlot)
	if caps := sem.client.locker.Capabilities(); !caps.Notifies {
		return max(interval, caps.Fallback) // no faster than the backend's own polls
	}
	return interval
}

// lastLookLead is how long before its end a wait looks for a free slot once more, besides the time
// that the requests take. It allows for a late timer and a slow reply.
const lastLookLead = 50 * time.Millisecond

// untilLastLook returns how soon a waiter has to call lookNow to get a free slot by its deadline.
func (sem *semaphore) untilLastLook(deadline time.Time) time.Duration {
	roundTrips := 3 // two rounds of inspections, and an attempt
	if _, inspects := As[Inspector](sem.client.locker); !inspects || sem.client.doubtsInspector() {
		roundTrips += sem.permits
	}
	sem.mu.Lock()
	defer sem.mu.Unlock()
	return time.Until(deadline) - lastLookLead - time.Duration(roundTrips)*sem.roundTrip
}

// lookNow brings the next poll forward. Waits that end at about the same time share one.
func (sem *semaphore) lookNow() {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	if time.Since(sem.lookedAt) > lastLookLead/2 {
		notify(sem.pollNow)
	}
}

// confirmDelay is how soon all slots are tried after a doubtful first inspection, because a permit
// may have been free all along. It lets the first waiter take its place at the server before that.
const confirmDelay = 5 * time.Millisecond

// poll looks for free slots until ctx is done. If the Inspector is in doubt, every other poll has the
// first waiter try all slots instead, and the last look of a wait does both.
func (sem *semaphore) poll(ctx context.Context) {
	interval, doubts := sem.pollInterval(), sem.client.doubtsInspector()
	delay, urgent := interval/4, false
	for n := 0; ctx.Err() == nil; n++ {
		confirms := doubts && (urgent || n%2 == 1)
		if confirms || !doubts {
			sem.noteLook()
		}
		slots := sem.client.otherSlots(sem.key, sem.permits)
		var rest [][]int
		switch {
		case n == 0 || urgent:
			rest = sem.pollRounds(ctx, sem.client.rounds(slots))
		case !confirms:
			rest = sem.pollRounds(polling.Mark(ctx), sem.client.rounds(slots))
		}
		if confirms {
			sem.confirm(slots)
		}
		pause := delay - rand.N(delay/4)
		if n == 0 && doubts && !sem.served() {
			pause = confirmDelay
		}
		urgent = sem.awaitNextPoll(ctx, pause, rest)
		delay = min(2*delay, interval)
	}
}

func (sem *semaphore) noteLook() {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	sem.lookedAt = time.Now()
}

// awaitNextPoll waits for pause, and reports whether lookNow cut it short.
//
// A poll that stopped early resumes with its remaining rounds when the offers run out. It does not
// start over, so each slot is inspected at most once per pause.
func (sem *semaphore) awaitNextPoll(ctx context.Context, pause time.Duration, rest [][]int) (urgent bool) {
	timer := time.NewTimer(pause)
	defer timer.Stop()
	for {
		select {
		case <-sem.demand:
			if len(rest) > 0 && !sem.served() {
				rest = sem.pollRounds(ctx, rest)
			}
		case <-sem.pollNow:
			return true
		case <-timer.C:
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// pollRounds inspects rounds of slots until every waiter has an offer. It returns the other rounds.
func (sem *semaphore) pollRounds(ctx context.Context, rounds [][]int) [][]int {
	var states []slotState
	for ; len(rounds) > 0 && !sem.served(); rounds = rounds[1:] {
		call, start := within(ctx, nil, inspectTimeout), time.Now()
		seen := sem.client.readTokens(call, sem.key, rounds[0])
		call.end()
		sem.offerFree(seen, time.Since(start))
		states = append(states, seen...)
	}
	sem.finishPoll(states)
	return rounds
}

// served reports whether every waiter has a slot to try.
func (sem *semaphore) served() bool {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	for e := sem.waiters.Front(); e != nil; e = e.Next() {
		if e.Value.(*permitWaiter).offer == noSlot {
			return false
		}
	}
	return true
}

// confirm has the first waiter try slots that inspections say are held.
func (sem *semaphore) confirm(slots []int) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	sem.unconfirmed = slots
	sem.wakeFirst()
}

// offerFree applies the result of an inspection that took the given time.
func (sem *semaphore) offerFree(states []slotState, took time.Duration) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	for _, seen := range states {
		if seen.mayBeFree() {
			sem.offer(seen.slot)
		} else {
			sem.heldAt, sem.roundTrip = time.Now(), took
		}
	}
}

// finishPoll counts the handoffs that a poll has found, and moves the target if it is stuck.
func (sem *semaphore) finishPoll(states []slotState) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	defer sem.wakeFirst()
	if sem.tokens == nil {
		sem.tokens, sem.handoffs = make([]uint64, sem.permits), make([]int, sem.permits)
	}
	for slot := range sem.permits {
		if own := sem.ownHolder(slot); own != nil && !own.renewalsFail() {
			sem.heldAt = time.Now()
		}
	}
	busiest, advanced := noSlot, false
	for _, seen := range states {
		changed := seen.Token != sem.tokens[seen.slot] && sem.tokens[seen.slot] != 0
		sem.tokens[seen.slot] = seen.Token
		switch {
		case seen.slot == sem.target:
			advanced = changed
		case changed, seen.err != nil: // without tokens, any other slot may be the better one
			if sem.handoffs[seen.slot]++; sem.handoffs[seen.slot] >= sem.patience {
				busiest = seen.slot
			}
		}
	}
	switch {
	case advanced:
		clear(sem.handoffs)
	case busiest != noSlot && sem.target != noSlot:
		clear(sem.handoffs)
		sem.target, sem.patience = busiest, 2*sem.patience
	}
}
