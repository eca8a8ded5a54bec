package locker

import (
	"context"
	"math/rand/v2"
	"time"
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

// poll looks for free slots until ctx is done.
func (sem *semaphore) poll(ctx context.Context) {
	interval := sem.pollInterval()
	for delay := interval / 4; ; delay = min(2*delay, interval) {
		rest := sem.pollRounds(ctx, sem.client.rounds(sem.client.otherSlots(sem.key, sem.permits)))
		// A poll that stopped early resumes when the offers run out. It does not start over, so
		// each slot is inspected at most once per delay.
		timer := time.NewTimer(delay - rand.N(delay/4))
		for due := false; !due; {
			select {
			case <-sem.demand:
				if len(rest) > 0 && !sem.served() {
					rest = sem.pollRounds(ctx, rest)
				}
			case <-timer.C:
				due = true
			case <-ctx.Done():
				timer.Stop()
				return
			}
		}
	}
}

// pollRounds inspects rounds of slots until every waiter has an offer. It returns the other rounds.
func (sem *semaphore) pollRounds(ctx context.Context, rounds [][]int) [][]int {
	var states []slotState
	for ; len(rounds) > 0 && !sem.served(); rounds = rounds[1:] {
		call := within(ctx, nil, inspectTimeout)
		seen := sem.client.readTokens(call, sem.key, rounds[0])
		call.end()
		sem.offerFree(seen)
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

func (sem *semaphore) offerFree(states []slotState) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	for _, seen := range states {
		if seen.mayBeFree() {
			sem.offer(seen.slot)
		} else {
			sem.heldAt = time.Now()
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
		if own := sem.client.queue.holderOf(slotKey(sem.key, slot)); own != nil && !own.renewalsFail() {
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
