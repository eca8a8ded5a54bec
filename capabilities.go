package locker

import (
	"fmt"
	"strings"
	"time"
)

// Capabilities describes a backend's guarantees. Package conformance checks the backend against
// them. The zero value claims no optional feature.
type Capabilities struct {
	// Backend is the name used in errors, such as "redis" or "memory".
	Backend string
	// MinTTL is the shortest TTL that the backend grants. Shorter TTLs are raised to it.
	MinTTL time.Duration
	// Granularity, if not zero, is the unit to which TTLs are rounded up.
	Granularity time.Duration
	// Expiry is how long after its TTL an unreleased lock may still block other clients. It can
	// take one more TTL after a failover, or if a partitioned client's locks share a session.
	Expiry time.Duration
	// EarlyFree lists the events, other than an operator's action, that free a lock before it
	// expires. The holder may not notice until its next renewal, or until its deadline if it
	// cannot reach the server. Until then only the fencing token protects the resource.
	EarlyFree EarlyFree
	// Fair reports whether clients are granted a key in the order in which they started waiting.
	Fair bool
	// Notifies reports whether a release wakes the next waiter at once, without polling.
	Notifies bool
	// Fallback is the longest that a lost notification or a dead waiter delays other waiters. If it
	// is zero, the only bound is the TTL.
	Fallback time.Duration
	// Fencing is the most severe event across which tokens keep increasing.
	Fencing Fencing
	// ReportsLoss reports whether Request.Lost is called when a connected client's lock is revoked.
	ReportsLoss bool
	// Labels reports whether the server stores Request.Holder and shows it to clients that find the
	// key held.
	Labels bool
	// Shared reports whether readers can hold a key together (see Request.Shared).
	Shared bool
}

// EarlyFree is a set of events that free a lock before it expires.
type EarlyFree uint8

// The events in an [EarlyFree] set.
const (
	EarlyFreeDisconnect EarlyFree = 1 << iota // the client's connection or session ends
	EarlyFreeRestart                          // the server restarts or crashes
	EarlyFreeFailover                         // another server takes over
	EarlyFreeEviction                         // the server deletes keys when it is short of memory
)

// String returns a list such as "restart, failover", or "none".
func (e EarlyFree) String() string {
	var names []string
	for i, name := range []string{"disconnect", "restart", "failover", "eviction"} {
		if e&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

// Fencing identifies the events across which a key's tokens keep increasing. On a single server,
// each level includes the levels before it.
type Fencing uint8

// The levels of [Fencing], from weakest to strongest.
const (
	FencingVolatile Fencing = iota // while the server keeps running
	FencingRestart                 // across a clean restart
	FencingCrash                   // across a crash, whatever data the server recovers, even none
	FencingFailover                // across a failover, unless the cluster loses its data
)

// String returns "nothing", "restart", "crash" or "failover".
func (f Fencing) String() string {
	names := [...]string{"nothing", "restart", "crash", "failover"}
	if int(f) < len(names) {
		return names[f]
	}
	return fmt.Sprintf("Fencing(%d)", uint8(f))
}
