package fairness

import (
	"context"
	"sync/atomic"
	"time"
)

// PollsPerTurn is the length of a turn.
//
// A Backend that takes a key back as soon as it has released it would starve other processes. It
// cannot know of them all, because a single try leaves no trace. So it divides its grants into turns
// of about PollsPerTurn poll intervals, and leaves the key free for the last of those.
//
// The next Acquire makes that pause, as far as it has time. If it cuts the pause short, the Release of
// its lease makes another, as far as its caller has time; see caller.go.
const PollsPerTurn = 16

// maxCutShort ends a turn without a whole pause, because some callers never have time for one.
const maxCutShort = 4

// grantsPerPoll is a guess at how many times a rival could read and write a key in one poll interval.
const grantsPerPoll = 30

// minUsableGap returns how long a key must be free for a nearby rival to get it.
func (r Rules) minUsableGap() time.Duration { return r.Poll / grantsPerPoll }

// TurnLength returns the length of a turn, including its pause.
func (r Rules) TurnLength() time.Duration { return PollsPerTurn * r.Poll }

// overtakenDelay returns the longest sleep of a waiter whose holder may be retaking the key. That
// holder pauses for only one poll interval, so the waiter subtracts the time of its last try. To
// spare a slow store, it subtracts at most an eighth. A distant waiter can therefore miss a pause.
func (r Rules) overtakenDelay(tryTook time.Duration) time.Duration {
	return r.Poll - min(tryTook, r.Poll/8)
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
func (r Rules) isOver(t turn) bool {
	return t.held+t.idle+t.longestHold/2 >= r.TurnLength()-r.Poll
}

// hasGaps reports whether the key was free so often that other processes have had their chance.
func (t turn) hasGaps() bool { return t.usable >= t.held/3 }

// Grant is what a lease's release must know about its Acquire.
type Grant struct {
	turn                  // to which it belongs
	granted time.Time     // when Acquire got the lease
	took    time.Duration // the try that got it, which is an estimate for the next grant
	called  time.Time     // when that Acquire began
	atRisk  bool          // see Call.atRisk
}

// Release is this Backend's latest release of a key.
type Release struct {
	Grant
	token    uint64
	demanded bool                      // a notice says that another process waits
	left     bool                      // its caller had given up
	ended    atomic.Pointer[time.Time] // when the store replied; nil until then
}

// needsNoPause reports whether the turn's gaps can stand in for its pause. A notice shows that they
// were too short for a distant process.
func (r *Release) needsNoPause() bool { return r.hasGaps() && !r.demanded }

// recentRelease returns the release that a grant of the key would follow within a turn, or nil.
func (p *Policy) recentRelease(key string) *Release {
	last, ok := p.releases.Get(key)
	if !ok {
		return nil
	}
	if ended := last.ended.Load(); ended != nil && time.Since(*ended) >= p.Poll {
		return nil
	}
	return last
}

// pausesAfter reports whether an Acquire that follows last, which may be nil, owes a pause. A single try
// pauses only for a notice, because one that is put off could collide with the next.
func (r Rules) pausesAfter(last *Release, noWait bool) bool {
	due := last != nil && r.isOver(last.turn) && !last.needsNoPause()
	return due && (last.demanded || !noWait)
}

// GiveWay leaves the key to other processes for one poll, if this Backend's turn is over.
func (c *Call) GiveWay(ctx context.Context) {
	began := time.Now()
	limit := 2 * c.Poll // in case the release hangs
	pauseWhile(ctx, limit, func() time.Duration {
		last := c.recentRelease(c.key)
		c.follows = last
		if !c.pausesAfter(last, c.noWait) {
			return 0
		}
		if last.demanded {
			return c.timeToSpare(ctx)
		}
		if _, limited := c.hiddenLimit(ctx, c.key); limited {
			return 0
		}
		own, _ := ctx.Deadline()
		queue := append([]time.Time{own}, backlogOf(ctx)...)
		timeLeft := min(harmlessPause(queue, began, last.longestHold)-time.Since(began), c.timeToSpare(ctx))
		// If the previous caller gave up too, the work probably runs until its context ends. This caller
		// will then give up with or without a pause, so the pause is not to blame.
		if timeLeft > 0 && !last.left {
			c.atRisk = true
		}
		return timeLeft
	})
}

// NoteGrant records that a try, which has just ended, got a token that has replaced the previous one.
func (c *Call) NoteGrant(token, previous uint64, took time.Duration) Grant {
	now := time.Now()
	last := c.follows
	if last == nil || last.token != previous { // the release may have begun after GiveWay
		last = c.recentRelease(c.key)
	}
	if d, ok := c.demands.Get(c.key); ok {
		d.satisfy()
	}
	t := c.turnOf(last, token, previous, now.Add(-took))
	return Grant{turn: t, granted: now, took: took, called: c.began, atRisk: c.atRisk}
}

// turnOf returns the turn of a grant, requested at sent, whose token has replaced the previous one. Last
// may be nil.
func (r Rules) turnOf(last *Release, token, previous uint64, sent time.Time) turn {
	retaken := last != nil && last.token == previous // nobody has held the key since that release
	if !retaken {
		return turn{firstToken: token}
	}
	t := last.turn
	if r.isOver(t) {
		if last.needsNoPause() || t.cutShort == maxCutShort {
			return turn{firstToken: token}
		}
		t.cutShort++
	} else if ended := last.ended.Load(); ended != nil {
		gap := max(0, sent.Sub(*ended))
		t.idle += gap
		t.usable += max(0, gap-r.minUsableGap())
	}
	return t
}

// BeginRelease records that the lease with the token is about to be released.
func (p *Policy) BeginRelease(ctx context.Context, key string, token uint64, g Grant) *Release {
	last := &Release{Grant: g, token: token, left: hasLeft(ctx)}
	if g.atRisk && last.left {
		p.noteLostCall(key, g.called)
	}
	if !g.granted.IsZero() {
		hold := time.Since(g.granted) + g.took
		last.held += hold
		last.longestHold = max(last.longestHold, hold)
	}
	owesPause := last.cutShort > 0
	maySkipPause := p.isOver(last.turn) && last.hasGaps()
	if owesPause || maySkipPause {
		n := p.readNotice(ctx, key)
		last.demanded = p.showsWaiter(n, last.turn)
		if p.isRecent(n) { // even from an earlier turn, it shows that this process is not alone
			p.Limits.Forget(key)
		}
	}
	// A Client starts its next Acquire while the Release is still running.
	p.releases.Put(key, last)
	return last
}

// EndRelease records the result of a release. If the lease's Acquire has cut a pause short, it then keeps
// the caller from the key for one poll, or for as long as the caller has time.
func (p *Policy) EndRelease(ctx context.Context, key string, last *Release, err error) {
	last.ended.Store(new(time.Now()))
	if err != nil || last.cutShort == 0 || hasLeft(ctx) {
		return
	}
	began := time.Now()
	deadline, _ := callerOf(ctx).Deadline()
	limit, limited := p.hiddenLimit(ctx, key)
	pauseWhile(ctx, p.releasePause(last, began, deadline, limit, limited), func() time.Duration {
		switch {
		case hasLeft(ctx):
			return 0
		case last.demanded:
			return forever
		}
		return harmlessPause(backlogOf(ctx), began, last.longestHold) - time.Since(began)
	})
	if hasLeft(ctx) && !last.demanded {
		p.noteLostCall(key, last.called)
	}
}

// releasePause returns the longest pause from began, after a release. Its caller's deadline may be zero.
// Limit and limited come from hiddenLimit.
func (r Rules) releasePause(last *Release, began, deadline time.Time, limit time.Duration, limited bool) time.Duration {
	length := r.Poll
	if !deadline.IsZero() {
		length = min(length, shareUntil(deadline, began))
	}
	outlived := began.Sub(last.called) > limit // so the lost call was canceled for some other reason
	if limited && !outlived && !last.demanded {
		length = min(length, shareUntil(last.called.Add(limit), began))
	}
	return length
}
