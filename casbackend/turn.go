package casbackend

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// A Backend that takes a key back as soon as it has released it would starve processes that poll.
// So such a run of grants is divided into turns. At the end of each, the Backend reads the key's
// notice, and leaves the key free for one poll if another process is waiting.
//
// Acquire does that if it has time. Otherwise it takes the key and leaves the job to Release.
const pollsPerTurn = 16

func (b *Backend) turnLength() time.Duration { return pollsPerTurn * b.opts.PollInterval }

// turn is a run of grants of one key to this Backend, each within a poll of the previous release.
type turn struct {
	began      time.Time
	firstToken uint64
	overdue    bool // it is over, but Acquire had no time to yield
	cutShort   int  // how many of Release's pauses ended early, because a caller could not wait longer
}

// maxCutShort ends a turn without a whole pause. The waiter may have left.
const maxCutShort = 4

// lastRelease is this Backend's latest release of a key.
type lastRelease struct {
	turn
	token     uint64
	grantTook time.Duration             // an estimate for the next grant
	ended     atomic.Pointer[time.Time] // when the store replied; nil until then
	yielding  chan struct{}             // nil unless Release leaves the key to a waiter; closed when it is done
}

// recentRelease returns the release that a grant of the key would follow within a turn, or nil.
func (b *Backend) recentRelease(key string) *lastRelease {
	last, ok := b.releases.get(key)
	if !ok {
		return nil
	}
	if ended := last.ended.Load(); ended != nil && time.Since(*ended) >= b.opts.PollInterval {
		return nil
	}
	return last
}

// pollsToYield is the time that Acquire needs to end a turn, in poll intervals. It covers the read of
// the notice, the pause, and a wait for the other process.
const pollsToYield = 3

// giveWay lets another process have the key, if it is that process's turn. It never makes the call
// fail: it returns in time for a last look.
func (a *acquisition) giveWay(ctx context.Context) {
	last := a.recentRelease(a.req.Key)
	a.follows = last
	if last == nil {
		return
	}
	if last.yielding != nil {
		a.awaitYield(ctx, last)
		return
	}
	alreadyEnded := last.began.Equal(a.endedTurn)
	if alreadyEnded || !a.isOver(last.turn) {
		return
	}
	canPause := !a.req.NoWait && a.timeToSpare(ctx) > pollsToYield*a.opts.PollInterval
	if !canPause {
		return // turnOf marks the turn as overdue, so that Release ends it
	}
	a.endedTurn = last.began
	if a.hasWaiter(ctx, a.req.Key, last.turn) {
		pace.Sleep(ctx, a.opts.PollInterval)
	}
}

// awaitYield waits while a Release leaves the key to another process, or until the last look is due.
func (a *acquisition) awaitYield(ctx context.Context, last *lastRelease) {
	ctx, cancel := context.WithTimeout(ctx, a.timeToSpare(ctx))
	defer cancel()
	select {
	case <-last.yielding:
		a.follows = nil
	case <-ctx.Done():
	}
}

// isOver reports whether t has lasted for a whole turn.
func (b *Backend) isOver(t turn) bool { return time.Since(t.began) >= b.turnLength() }

// turnOf returns the turn of a grant that has replaced the one with the previous token.
func (a *acquisition) turnOf(lease locker.Lease, previous uint64) turn {
	last := a.follows
	if last == nil || last.token != previous { // the release may have begun after giveWay
		last = a.recentRelease(lease.Key)
	}
	fresh := turn{began: lease.Start, firstToken: lease.Token}
	retaken := last != nil && last.token == previous // nobody has held the key since that release
	if !retaken || last.began.Equal(a.endedTurn) {
		return fresh
	}
	t := last.turn
	t.overdue = a.isOver(t)
	if last.yielding != nil {
		t.cutShort++
	}
	if t.cutShort == maxCutShort {
		return fresh
	}
	return t
}

// releaseInTurn releases a lease. If its turn is overdue and another process waits, it then leaves
// the key to that process for one poll, and holds back this Backend's own callers meanwhile.
func (b *Backend) releaseInTurn(ctx context.Context, lease locker.Lease) error {
	state, _ := lease.State.(lastWrite)
	last := &lastRelease{turn: state.turn, token: lease.Token, grantTook: state.grantTook}
	if last.overdue {
		if b.hasWaiter(ctx, lease.Key, last.turn) {
			last.yielding = make(chan struct{})
			defer close(last.yielding)
		} else {
			last.turn = turn{began: time.Now(), firstToken: lease.Token}
		}
	}
	// A Client starts its next Acquire while the Release is still running.
	b.releases.put(lease.Key, last)
	err := b.release(ctx, lease)
	last.ended.Store(new(time.Now()))
	if err == nil && last.yielding != nil {
		pace.Sleep(ctx, b.opts.PollInterval)
	}
	return err
}
