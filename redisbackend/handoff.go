package redisbackend

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/redisbackend/internal/notify"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// handoffWindow is for how long after its poll a release may grant the lock to the first waiter. If that
	// waiter goes silent meanwhile, it keeps the key for a TTL, as if the poll had been granted.
	handoffWindow = 20 * time.Millisecond
	// handoffDivisor divides the TTL into the greatest age of a lease that a waiter takes without a request.
	handoffDivisor = 10
)

// offer is a waiter's part in a handoff, by which a release grants it the lock; see handoff.lua.
// A waiter that does not accept the notice polls, and that confirms the grant like any other.
type offer struct {
	window time.Duration // zero while the waiter makes no offer, and accepts no notice
	sent   time.Time     // when its latest poll was sent
	polled script.Time   // when the server saw that poll

	notice atomic.Pointer[notify.Handoff] // set by the hub
}

// windowFor returns a request's handoff window, or zero if only a poll of its own may grant it.
func (b *Backend) windowFor(ctx context.Context, req locker.Request) time.Duration {
	waitsAlone := !req.NoWait && !req.Shared
	needsExactStart := req.NoExtend || hint.From(ctx).TimedHold
	needsReplicas := b.core.examiner.Replicas > 0
	if !waitsAlone || needsExactStart || needsReplicas || !b.getsWakeUps() {
		return 0
	}
	return min(b.handoffWindow, req.TTL/handoffDivisor)
}

// note records the result of a poll.
func (o *offer) note(res transport.Result) {
	o.sent = res.Sent
	o.polled = res.Now
	// A copy of the poll may still arrive, and only a lease that a poll has confirmed gets a tombstone for it.
	inDoubt := res.Err != nil || res.InDoubt
	if inDoubt || res.Unvouched {
		o.window = 0
	}
}

// accept returns the lease from a notice that answers the latest poll. The server has started the TTL after
// it saw that poll, so the lease may count from when the poll was sent.
func (o *offer) accept(req locker.Request) (_ locker.Lease, ok bool) {
	notice := o.notice.Swap(nil)
	if notice == nil || o.window == 0 {
		return locker.Lease{}, false
	}
	answersLatest := notice.Polled == o.polled
	fresh := time.Since(o.sent) <= req.TTL/handoffDivisor
	if !answersLatest || !fresh {
		return locker.Lease{}, false
	}
	return script.Lease(req, notice.Token, o.sent), true
}
