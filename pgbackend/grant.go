package pgbackend

import (
	"errors"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/pool"
)

// state is the state of a grant. A grant begins when its attempt is sent.
//
//	                  granted             expired or revoked
//	trying, waiting ───────────► held ────────────────────────► lost
//	  │        │                  │                              │
//	  │        │ abandoned, or    │ released                     │ at once if expired; if revoked,
//	  │        │ failed after     │ or withdrawn                 │ when the holder has been told
//	  │        │ its token        │                              │ or releases it
//	  │        ▼                  ▼                              ▼
//	  │     undoing           releasing                    releasingLost
//	  │        │                  │                              │
//	  │        └──────────────────┼──────────────────────────────┘
//	  │                           │ the release is confirmed, or the session is gone
//	  │ busy, or failed           ▼
//	  └───────────────────────► ended
//	    before its token
//
// An attempt whose session has failed is undone even without a token. A revoked lease is also
// released when its TTL passes.
//
// Three rules make this safe:
//
//   - The server would grant a session the same lock twice. So no attempt is sent on a shared
//     session while another grant of the key is trying, held or lost, unless both are readers.
//   - A release names its token, so repeating it cannot free a later grant.
//   - Until a grant has ended, its session's idle timeout covers its TTL. safety.go says why.
type state uint8

const (
	stateTrying        state = iota // the attempt is in flight on a shared session
	stateWaiting                    // the attempt waits on the server, on a session of its own
	stateHeld                       // the lease is valid
	stateLost                       // the lease is over, but its release has not been sent
	stateUndoing                    // a release is in flight, in case the attempt has taken the key
	stateReleasing                  // the release of a valid lease is in flight
	stateReleasingLost              // the release of a lost lease is in flight
	stateEnded                      // the session certainly does not hold the key
)

// hasKey reports whether the key was granted, and its release has not been sent.
func (s state) hasKey() bool { return s == stateHeld || s == stateLost }

// releaseInFlight reports whether a release has been sent, and is not confirmed yet.
func (s state) releaseInFlight() bool {
	return s == stateUndoing || s == stateReleasing || s == stateReleasingLost
}

// grant tracks a key on one session, from the attempt to take it until it is certainly free.
type grant struct {
	backend     *Backend
	request     *request
	reservation *pool.Reservation
	joined      bool          // it is a reader, and the key had another grant
	ended       chan struct{} // closed in stateEnded

	// Backend.mu guards the rest.
	state   state
	token   int64         // 0 until issued
	start   clock.Reading // read before sending a statement that restarted the idle timeout
	expiry  *time.Timer   // nil unless it was held
	changed chan struct{} // closed by the next setState; nil if nobody waits for that
	waiters int           // the requests that wait for it in awaitUnrenewedWriter
	result  error         // what Release returns, once ended
}

// grantOf returns the grant behind a lease.
func (b *Backend) grantOf(lease locker.Lease) (*grant, error) {
	if g, ok := lease.State.(*grant); ok && g.backend == b {
		return g, nil
	}
	return nil, errors.New("the lease was granted by another Locker")
}

// sessionEnded revokes the leases of a session whose connection has ended.
func (b *Backend) sessionEnded(s *pool.Member) {
	b.revoke(locker.ReasonDisconnected, func(g *grant) bool { return g.reservation.Member == s })
}

// revoke ends the matching leases. It tells their holders before it frees the keys.
func (b *Backend) revoke(reason locker.Reason, match func(*grant) bool) {
	var revoked []*grant
	b.mu.Lock()
	for _, r := range b.requests {
		g := r.grant
		held := g != nil && g.state == stateHeld
		if held && match(g) {
			g.markLost()
			revoked = append(revoked, g)
		}
	}
	b.mu.Unlock()
	for _, g := range revoked {
		if lost := g.request.Lost; lost != nil {
			lost(reason)
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, g := range revoked {
		if g.state == stateLost { // otherwise it was released meanwhile
			b.free(g)
		}
	}
}

// The methods below require Backend.mu.

func (g *grant) lease() locker.Lease {
	r := g.request
	return locker.Lease{
		Key: r.Key, ID: r.ID, Holder: r.Holder,
		Token: uint64(g.token), TTL: r.TTL, Start: g.start.Mono, State: g,
	}
}

// remaining returns the time until the lease expires.
func (g *grant) remaining() time.Duration {
	return g.request.TTL - g.backend.clock.Now().Since(g.start.Mono, g.start)
}

// setState changes the state, and wakes the requests that the grant is in the way of.
func (g *grant) setState(s state) {
	g.state = s
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

// markLost ends the lease. Unlike setState it wakes nobody, because the session still has the key.
func (g *grant) markLost() { g.state = stateLost }

// changes returns a channel that the next setState closes.
func (g *grant) changes() <-chan struct{} {
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	return g.changed
}

// hold starts a lease. Other locks may keep the session alive, so a timer enforces its own TTL.
func (b *Backend) hold(g *grant) {
	g.setState(stateHeld)
	g.reservation.Pin()
	if g.reservation.Sequence != 0 {
		b.tokens.Record(g.token)
	}
	g.expiry = time.AfterFunc(g.remaining(), func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.expireIfDue(g)
		if g.state.hasKey() { // it was renewed
			g.expiry.Reset(g.remaining())
		}
	})
}

// expireIfDue frees the key of a lease whose TTL has passed.
func (b *Backend) expireIfDue(g *grant) {
	if g.state.hasKey() && g.remaining() <= 0 {
		g.markLost()
		b.free(g)
	}
}

// end records that the grant's session does not hold the key.
func (b *Backend) end(g *grant, result error) {
	g.result = result
	if g.state == stateReleasingLost {
		g.result = locker.ErrLost
	}
	g.setState(stateEnded)
	g.reservation.Free()
	close(g.ended)
	if g.joined {
		b.joined--
	}
	id := g.request.key.Lock
	b.grants[id] = slices.DeleteFunc(b.grants[id], func(other *grant) bool { return other == g })
	if len(b.grants[id]) == 0 {
		delete(b.grants, id)
	}
	b.forget(g.request)
}
