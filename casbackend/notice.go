package casbackend

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// A notice tells a process that keeps retaking a key that another one is waiting. That process then
// ends its turn even at the expense of its own callers; see turn.go. A process of release aa30b7e ends
// its turn only for a notice.
//
// A notice is a record of its own, so that only holders write the lock's record. It has no TTL, so
// every version of this package treats it as a free key, leaves it out of List and deletes it in time.
// Its Holder is the token of the grant that the waiter saw last.
//
// Writes can be costly. A waiter therefore posts a notice only after it has been overtaken, and the
// waiters of all processes share one. A notice is only a hint: losing it delays a waiter, and leaving
// it behind makes the holder yield once.

func noticeKey(key string) string {
	return fmt.Sprintf("%s%x-waiter", recordPrefix, sha256.Sum256([]byte(key)))
}

// notice is what a notice's record says. The zero value stands for no record.
type notice struct {
	behind uint64 // the token of the grant that the waiter saw last
	age    time.Duration
}

func parseNotice(e Entry) notice {
	behind, err := strconv.ParseUint(e.Holder, 10, 64)
	if err != nil {
		return notice{}
	}
	return notice{behind: behind, age: e.Now.Sub(e.Written)}
}

// noticeLifetime is how long a notice counts: as long as the collector is sure to leave it alone.
func (b *Backend) noticeLifetime() time.Duration {
	if _, ok := b.store.(Deleter); ok {
		return retention
	}
	return pruneRetention
}

// readNotice returns the key's notice. If the store is slow or fails, there is none.
func (b *Backend) readNotice(ctx context.Context, key string) notice {
	limit := pace.Silence
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/3) // the caller has more to do
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	e, err := b.get(ctx, noticeKey(key))
	if err != nil {
		return notice{}
	}
	return parseNotice(e)
}

// isRecent reports whether the notice's process may still be trying, however rarely.
func (n notice) isRecent() bool { return n.behind > 0 && n.age < retention }

// showsWaiter reports whether another process has waited for a grant of the key during turn t.
func (b *Backend) showsWaiter(n notice, t turn) bool {
	duringTurn := n.behind > 0 && n.behind >= t.firstToken
	return duringTurn && n.age < b.noticeLifetime()
}

// postNotice says that this process waits behind the grant with the token, unless another waiter has
// just done so.
func (b *Backend) postNotice(ctx context.Context, key string, behind uint64) {
	err := b.attempt(ctx, noticeKey(key), func(ctx context.Context, e Entry) error {
		n := parseNotice(e)
		justPosted := n.behind > 0 && n.age < min(b.turnLength(), b.noticeLifetime())/4
		stillTrue := n.behind >= behind && n.age < b.noticeLifetime()/4
		if justPosted || stillTrue {
			return nil
		}
		rec := Record{Holder: strconv.FormatUint(behind, 10), Token: e.nextToken()}
		_, err := b.put(ctx, noticeKey(key), e.Version, rec)
		return err
	})
	failed := err != nil && !errors.Is(err, ErrConflict) // after a conflict, another waiter has posted
	if failed && ctx.Err() == nil {
		b.opts.Logger.DebugContext(ctx, "cannot tell the lock's holder that this process is waiting",
			"backend", b.opts.Name, "key", key, "error", err)
	}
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

// noteRefusal records that the key has gone to the grant with the token, and posts a notice in the
// background if one is due. It returns when the next one will be due, or zero if the waiter has not
// been overtaken.
func (a *acquisition) noteRefusal(token uint64) (next time.Time) {
	now := time.Now()
	d := a.renewDemand()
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
	if due := a.noticeDue(d.demandState, token); now.Before(due) {
		return due
	}
	d.posted = now
	d.postedFor = token
	a.gate.Go(func(ctx context.Context) { a.postNotice(ctx, a.req.Key, token) })
	return a.noticeDue(d.demandState, token)
}

// noteLostRace records that a write over the grant with the token has met a conflict. That counts as a
// refusal, because a distant process can lose every race without ever seeing a holder.
func (a *acquisition) noteLostRace(token uint64, writeTook time.Duration) {
	if writeTook > a.minUsableGap() {
		a.renewDemand().countSlowLoss(token)
	}
	a.noteRefusal(token)
}

// renewDemand returns the call's demand, and keeps it for later calls.
func (a *acquisition) renewDemand() *demand {
	if a.demand == nil {
		a.demand = a.demandFor(a.req.Key)
	}
	a.demands.put(a.req.Key, a.demand)
	return a.demand
}

func (b *Backend) demandFor(key string) *demand {
	if d, ok := b.demands.get(key); ok {
		return d
	}
	return new(demand)
}

// noticeDue returns when an overtaken waiter posts its next notice, if the grant with the token lasts.
func (b *Backend) noticeDue(d demandState, token uint64) time.Time {
	refresh := b.noticeLifetime() / 2
	switch {
	case d.posted.IsZero() && d.slowLosses >= slowLossesBeforeNotice:
		return d.since
	case d.posted.IsZero():
		return d.since.Add(pollsBeforeNotice * b.opts.PollInterval)
	case token != d.postedFor: // a new turn may have begun, in which the last notice does not count
		return d.posted.Add(min(b.turnLength()/2, refresh))
	}
	return d.posted.Add(refresh)
}
