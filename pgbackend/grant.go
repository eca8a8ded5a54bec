package pgbackend

import (
	"errors"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/pool"
)

// state is a grant's place in the diagram in the package comment.
type state uint8

const (
	statePending state = iota
	stateHeld
	stateReleasing
	stateEnded
)

// grant tracks a key on one session, from the attempt to take it until it is certainly free.
type grant struct {
	backend *Backend
	request *request
	slot    *pool.Slot
	waits   bool // the attempt starts with a wait, on a session of its own
	joined  bool // it is a reader, and the key had another grant
	ended   chan struct{}

	state   state
	lost    bool          // it expired or was revoked before its release
	token   int64         // 0 until issued
	start   clock.Reading // read before sending a statement that restarted the idle timeout
	expiry  *time.Timer   // nil unless it was held
	changed chan struct{} // closed at the next change of state; nil if nobody waits for one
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
	b.revoke(locker.ReasonDisconnected, func(g *grant) bool { return g.slot.Member == s })
}

// revoke ends the matching leases. It tells their holders before it frees the keys.
func (b *Backend) revoke(reason locker.Reason, match func(*grant) bool) {
	var revoked []*grant
	b.mu.Lock()
	for _, r := range b.requests {
		if g := r.grant; g != nil && g.state == stateHeld && !g.lost && match(g) {
			g.lost = true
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
		if g.state == stateHeld {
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

func (g *grant) remaining() time.Duration {
	return g.request.TTL - g.backend.clock.Now().Since(g.start.Mono, g.start)
}

func (g *grant) setState(s state) {
	g.state = s
	if g.changed != nil {
		close(g.changed)
		g.changed = nil
	}
}

func (g *grant) changes() <-chan struct{} {
	if g.changed == nil {
		g.changed = make(chan struct{})
	}
	return g.changed
}

// hold starts a lease. Other locks may keep the session alive, so a timer enforces its own TTL.
func (b *Backend) hold(g *grant) {
	g.setState(stateHeld)
	g.slot.Pin()
	if g.slot.Sequence != 0 {
		b.tokens.Record(g.token)
	}
	g.expiry = time.AfterFunc(g.remaining(), func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if b.expireIfDue(g); g.state == stateHeld {
			g.expiry.Reset(g.remaining())
		}
	})
}

func (b *Backend) expireIfDue(g *grant) {
	if g.state == stateHeld && g.remaining() <= 0 {
		g.lost = true
		b.free(g)
	}
}

// end records that the grant's session does not hold the key.
func (b *Backend) end(g *grant, result error) {
	if g.result = result; g.lost {
		g.result = locker.ErrLost
	}
	g.setState(stateEnded)
	g.slot.Free()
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
