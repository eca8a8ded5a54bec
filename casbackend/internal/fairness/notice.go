package fairness

import (
	"cmp"
	"sync"
	"time"
)

// A notice tells a process that keeps retaking a key that another one is waiting. That process then
// ends its turn even at the expense of its own callers; see turn.go.
//
// Writes can be costly. A waiter therefore posts a notice only after it has been overtaken, and the
// waiters of all processes share one. A notice is only a hint: losing it delays a waiter, and leaving
// it behind makes the holder yield once.

// Notice is what a notice's record says. The zero value stands for no record.
type Notice struct {
	Behind uint64 // the token of the grant that the waiter saw last
	Age    time.Duration
}

// Suffices reports whether n spares a waiter behind the grant with the token a notice of its own.
func (r Rules) Suffices(n Notice, token uint64) bool {
	justPosted := n.Behind > 0 && n.Age < min(r.TurnLength(), r.NoticeLifetime)/4
	stillTrue := n.Behind >= token && n.Age < r.NoticeLifetime/4
	return justPosted || stillTrue
}

// isRecent reports whether the notice's process may still be trying, however rarely.
func (r Rules) isRecent(n Notice) bool { return n.Behind > 0 && n.Age < r.RecentNotice }

// showsWaiter reports whether another process has waited for a grant of the key during turn t.
func (r Rules) showsWaiter(n Notice, t turn) bool {
	duringTurn := n.Behind > 0 && n.Behind >= t.firstToken
	return duringTurn && n.Age < r.NoticeLifetime
}

// pollsBeforeNotice lets a waiter try its luck first, so that ordinary contention seldom writes a notice.
const pollsBeforeNotice = 4

// slowLossesBeforeNotice lets a waiter post sooner if it is too slow for the holder's gaps. It needs a
// pause, and a holder with gaps pauses only for a notice. One loss can be an ordinary collision.
const slowLossesBeforeNotice = 2

// demand follows the calls of this Backend for one key, since it last had that key. It spans calls,
// so that a process that repeats tries or short waits gets the key too.
type demand struct {
	mu sync.Mutex
	demandState
}

type demandState struct {
	since      time.Time // when it was first refused
	firstToken uint64    // of the first grant that it saw, or 0
	slowLosses int       // races that it lost with a write that outlasted minUsableGap
	lostAfter  uint64    // the token that preceded the latest of those races
	posted     time.Time // when it last posted a notice
	postedFor  uint64    // the token in that notice
}

// satisfy starts over, because this Backend has been granted the key.
func (d *demand) satisfy() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.demandState = demandState{}
}

// countSlowLoss counts the race that followed the token once, however many calls have lost it.
func (d *demand) countSlowLoss(token uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if token != d.lostAfter {
		d.lostAfter = token
		d.slowLosses++
	}
}

// NoteRefusal records that the key has gone to the grant with the token, and posts a notice in the
// background if one is due. It returns when the next one will be due, or zero if the waiter has not
// been overtaken.
func (c *Call) NoteRefusal(token uint64) (next time.Time) {
	now := time.Now()
	d := c.renewDemand()
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.firstToken == 0 {
		d.since = now
		d.firstToken = token
	}
	overtaken := token != d.firstToken
	if !overtaken {
		return time.Time{}
	}
	if due := c.noticeDue(d.demandState, token); now.Before(due) {
		return due
	}
	d.posted = now
	d.postedFor = token
	c.postNotice(c.key, token)
	return c.noticeDue(d.demandState, token)
}

// NoteLostRace records that a write over the grant with the token has met a conflict. That counts as a
// refusal, because a distant process can lose every race without ever seeing a holder.
func (c *Call) NoteLostRace(token uint64, writeTook time.Duration) {
	if writeTook > c.minUsableGap() {
		c.renewDemand().countSlowLoss(token)
	}
	c.NoteRefusal(token)
}

// renewDemand returns the call's demand, and keeps it for later calls.
func (c *Call) renewDemand() *demand {
	if c.demand == nil {
		earlier, _ := c.demands.Get(c.key)
		c.demand = cmp.Or(earlier, new(demand))
	}
	c.demands.Put(c.key, c.demand)
	return c.demand
}

// noticeDue returns when an overtaken waiter posts its next notice, if the grant with the token lasts.
func (r Rules) noticeDue(d demandState, token uint64) time.Time {
	refresh := r.NoticeLifetime / 2
	switch {
	case d.posted.IsZero() && d.slowLosses >= slowLossesBeforeNotice:
		return d.since
	case d.posted.IsZero():
		return d.since.Add(pollsBeforeNotice * r.Poll)
	case token != d.postedFor: // a new turn may have begun, in which the last notice does not count
		return d.posted.Add(min(r.TurnLength()/2, refresh))
	}
	return d.posted.Add(refresh)
}
