// Package lease grants, renews, reuses and revokes etcd leases.
//
// Each request for a lock has a lease to itself. One lock's renewals therefore never keep another
// alive, and revoking the lease undoes the request, including writes that are still in flight.
// A released lock's lease goes to the next request, which saves the round trip of a grant.
package lease

import (
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/internal/clock"
)

// maxFreshAge is the most of its TTL that a lock on a reused lease gives up to save a keepalive.
const maxFreshAge = 200 * time.Millisecond

// Lease is an etcd lease that is known to last until Start + TTL, unless it is revoked.
type Lease struct {
	ID clientv3.LeaseID
	// TTL is the requested TTL. A member may report a longer one, its own minimum, but the
	// leader's minimum can be lower.
	TTL time.Duration

	reported time.Duration // the TTL in the reply to the grant
	term     uint64        // no leader before this Raft term knows the lease
	clock    clock.Clock
	reused   bool        // it has been in the pool
	revoked  atomic.Bool // a revocation may have been sent
	queued   atomic.Bool // it is in the backlog

	mu      sync.Mutex
	start   clock.Reading
	exposed bool // see Exposed
}

// Start returns a time before the grant or the last confirmed keepalive was sent.
func (l *Lease) Start() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.start.Mono
}

// Age returns the time since Start, including any time that the machine was suspended.
func (l *Lease) Age() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.clock.Now().Since(l.start.Mono, l.start)
}

// WithinTTL reports whether the lease cannot have expired yet. It may have been revoked.
func (l *Lease) WithinTTL() bool { return l.Age() < l.TTL }

// Fresh reports whether so little of the TTL has passed that a new lock needs no keepalive. A lease
// that was granted for the lock may be older: a keepalive would add to the load that delayed it.
func (l *Lease) Fresh() bool {
	if !l.reused {
		return l.Age() < l.TTL/10
	}
	return l.Age() < min(l.TTL/100, maxFreshAge)
}

// reusable reports whether the lease has as much time left as that of a lock which is renewed.
func (l *Lease) reusable() bool { return l.Age() < l.TTL/3 }

// Exposed reports whether Start rests on a keepalive that a former leader has not seen, although that
// leader may know the lease. If it was frozen and resumes, it can revoke the lease before Start + TTL.
func (l *Lease) Exposed() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.exposed
}

// advance moves Start forward, for a keepalive in the given term. Renewals can be confirmed in any order.
func (l *Lease) advance(start clock.Reading, term uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if start.Mono.After(l.start.Mono) {
		l.start = start
	}
	if term > l.term {
		l.exposed = true
	}
}
