package casbackend

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backlog"
)

// A Backend that takes a key back as soon as it has released it would starve other processes. It
// cannot know of them all, because a single try leaves no trace. So it divides its grants into turns
// of about pollsPerTurn poll intervals, and leaves the key free for the last of those.
//
// The next Acquire makes that pause, as far as it has time. If it cuts the pause short, the Release of
// its lease makes another, as far as its caller has time; see caller.go.
const pollsPerTurn = 16

// maxCutShort ends a turn without a whole pause, because some callers never have time for one.
const maxCutShort = 4

// grantsPerPoll is a guess at how many times a rival could read and write a key in one poll interval.
const grantsPerPoll = 30

// minUsableGap returns how long a key must be free for a nearby rival to get it.
func (b *Backend) minUsableGap() time.Duration { return b.opts.PollInterval / grantsPerPoll }

func (b *Backend) turnLength() time.Duration { return pollsPerTurn * b.opts.PollInterval }

// overtakenDelay returns the longest sleep of a waiter whose holder may be retaking the key. That
// holder pauses for only one poll interval, so the waiter subtracts the time of its last look. To
// spare a slow store, it subtracts at most an eighth. A distant waiter can therefore miss a pause.
func (a *acquisition) overtakenDelay() time.Duration {
	return a.opts.PollInterval - min(a.lookTook, a.opts.PollInterval/8)
}

// turn is a run of grants of one key to this Backend, each within a poll of the previous release.
type turn struct {
	firstToken  uint64
	held        time.Duration // by all its grants that have ended
	idle        time.Duration // between its grants
	usable      time.Duration // the part of idle that left a rival time for a grant
	longestHold time.Duration
	cutShort    int // how many grants came after it was over
}

// isOver reports whether the pause is due. It is made at the release that comes closest to its time.
func (b *Backend) isOver(t turn) bool {
	return t.held+t.idle+t.longestHold/2 >= b.turnLength()-b.opts.PollInterval
}

// hasGaps reports whether the key was free so often that other processes have had their chance.
func (t turn) hasGaps() bool { return t.usable >= t.held/3 }

// lastRelease is this Backend's latest release of a key.
type lastRelease struct {
	turn
	token     uint64
	grantTook time.Duration             // an estimate for the next grant
	demanded  bool                      // a notice says that another process waits
	left      bool                      // its caller had given up
	ended     atomic.Pointer[time.Time] // when the store replied; nil until then
}

// needsNoPause reports whether the turn's gaps can stand in for its pause. A notice shows that they
// were too short for a distant process.
func (r *lastRelease) needsNoPause() bool { return r.hasGaps() && !r.demanded }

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

// giveWay leaves the key to other processes for one poll, if this Backend's turn is over.
func (a *acquisition) giveWay(ctx context.Context) {
	began := time.Now()
	limit := 2 * a.opts.PollInterval // in case the release hangs
	pauseWhile(ctx, limit, func() time.Duration {
		last := a.recentRelease(a.req.Key)
		a.follows = last
		switch {
		case last == nil, !a.isOver(last.turn), last.needsNoPause():
			return 0
		case last.demanded:
			return a.timeToSpare(ctx)
		case a.req.NoWait: // a try that is put off could collide with the next
			return 0
		}
		if _, limited := a.hiddenLimit(ctx, a.req.Key); limited {
			return 0
		}
		own, _ := ctx.Deadline()
		queue := append([]time.Time{own}, backlog.Deadlines(ctx)...)
		timeLeft := min(harmlessPause(queue, began, last.longestHold), a.timeToSpare(ctx))
		// If the previous caller gave up too, the work probably runs until its context ends. This caller
		// will then give up with or without a pause, so the pause is not to blame.
		if timeLeft > 0 && !last.left {
			a.atRisk = true
		}
		return timeLeft
	})
}

// turnOf returns the turn of a grant, requested at sent, that has replaced the previous token.
func (a *acquisition) turnOf(lease locker.Lease, previous uint64, sent time.Time) turn {
	last := a.follows
	if last == nil || last.token != previous { // the release may have begun after giveWay
		last = a.recentRelease(lease.Key)
	}
	retaken := last != nil && last.token == previous // nobody has held the key since that release
	if !retaken {
		return turn{firstToken: lease.Token}
	}
	t := last.turn
	if a.isOver(t) {
		if last.needsNoPause() || t.cutShort == maxCutShort {
			return turn{firstToken: lease.Token}
		}
		t.cutShort++
	} else if ended := last.ended.Load(); ended != nil {
		gap := max(0, sent.Sub(*ended))
		t.idle += gap
		t.usable += max(0, gap-a.minUsableGap())
	}
	return t
}

// releaseInTurn releases a lease. If its Acquire has cut a pause short, it then keeps the caller from
// the key for one poll.
func (b *Backend) releaseInTurn(ctx context.Context, lease locker.Lease) error {
	state, _ := lease.State.(lastWrite)
	last := &lastRelease{turn: state.turn, token: lease.Token, grantTook: state.grantTook, left: hasLeft(ctx)}
	if state.atRisk && last.left {
		b.noteLostCall(lease.Key, state.called)
	}
	if !state.granted.IsZero() {
		hold := time.Since(state.granted) + state.grantTook
		last.held += hold
		last.longestHold = max(last.longestHold, hold)
	}
	owesPause := last.cutShort > 0
	maySkipPause := b.isOver(last.turn) && last.hasGaps()
	if owesPause || maySkipPause {
		n := b.readNotice(ctx, lease.Key)
		last.demanded = b.showsWaiter(n, last.turn)
		if n.isRecent() { // even from an earlier turn, it shows that this process is not alone
			b.limits.forget(lease.Key)
		}
	}
	// A Client starts its next Acquire while the Release is still running.
	b.releases.put(lease.Key, last)
	err := b.release(ctx, lease)
	last.ended.Store(new(time.Now()))
	if err == nil && owesPause && !hasLeft(ctx) {
		b.pauseAfterRelease(ctx, lease.Key, last, state.called)
	}
	return err
}

// pauseAfterRelease keeps the caller from the key for one poll, or for as long as it has time. Its
// Acquire began at called.
func (b *Backend) pauseAfterRelease(ctx context.Context, key string, last *lastRelease, called time.Time) {
	began := time.Now()
	length := b.opts.PollInterval
	if deadline, ok := backlog.Caller(ctx).Deadline(); ok {
		length = min(length, shareUntil(deadline, began))
	}
	limit, limited := b.hiddenLimit(ctx, key)
	outlived := began.Sub(called) > limit // so the lost call was canceled for some other reason
	if limited && !outlived && !last.demanded {
		length = min(length, shareUntil(called.Add(limit), began))
	}
	pauseWhile(ctx, length, func() time.Duration {
		switch {
		case hasLeft(ctx):
			return 0
		case last.demanded:
			return forever
		}
		return harmlessPause(backlog.Deadlines(ctx), began, last.longestHold)
	})
	if hasLeft(ctx) && !last.demanded {
		b.noteLostCall(key, called)
	}
}
