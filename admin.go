package locker

import (
	"context"
	"fmt"
	"iter"
	"time"
)

// Holding describes the current holder of a key. Token is zero if the key is free. If readers hold
// the key, it describes one of them. Fields may be added.
type Holding struct {
	Key, ID, Holder string // ID is "" if unknown; Holder is "" without Capabilities.Labels
	Token           uint64
	Since           time.Time     // time of the grant by the server's clock (the holder's on etcd); zero if unknown
	Remaining       time.Duration // time until the lease expires unless renewed; 0 if unknown
	Waiters         int           // number of waiters at the server, and from a Client also its own; -1 if unknown
	Readers         int           // number of readers that hold the key; 0 if the lock is exclusive
}

// Inspector is for backend authors. It is an optional interface for a [Locker] that can report who
// holds a key. [Client.Inspect] uses it.
//
// Client also uses it to look for a free permit. But a type that embeds a backend and changes its
// keys inherits an Inspect that reads the wrong ones. So Client tries every slot before it refuses a
// call, unless the Inspector has the method InspectsFor of [BatchInspector] and that returns true.
type Inspector interface {
	// Inspect returns the holder of key. For a free key it returns a Holding with a zero Token and
	// no error. A key that [Request.Validate] rejects SHOULD NOT reach the server: it is free.
	Inspect(ctx context.Context, key string) (Holding, error)
}

// Lister is for backend authors. It is an optional interface for a [Locker] that can list held keys.
// [Client.List] uses it.
type Lister interface {
	// List yields, at least once and in no particular order, every key that is held throughout the
	// iteration. It may also yield keys that are acquired or released meanwhile. It stops after an
	// error.
	List(ctx context.Context) iter.Seq2[Holding, error]
}

// Breaker is for backend authors. It is an optional interface for a [Locker] that can revoke a lock.
// [Client.Break] uses it.
type Breaker interface {
	// Break frees held.Key if the grant with held.Token still holds it, and returns ErrLost
	// otherwise. The holder learns of the loss at once with Capabilities.ReportsLoss, and otherwise
	// at its next renewal. If that grant is a reader, the other readers keep the key.
	Break(ctx context.Context, held Holding) error
}

// Reviewer is an optional interface for a [Locker] that can examine its server's configuration.
// Backends implement it, and a program finds it with [As].
type Reviewer interface {
	// Review reports on the server settings that affect locks. It changes none of them.
	// A setting that the server does not reveal is a finding, not an error.
	Review(ctx context.Context) ([]Finding, error)
}

// Finding is one result of a configuration review.
type Finding struct {
	// Topic is one word, such as "eviction", "persistence", "replicas", "pooler" or "permissions".
	Topic    string
	Severity Severity
	// Message names the setting, its effect on locks and, if needed, what to change.
	Message string
}

// Severity ranks a [Finding].
type Severity uint8

// The severities, from least to most serious.
const (
	SeverityOK      Severity = iota // nothing needs to change
	SeverityWarning                 // a fault, such as a restart, weakens a guarantee
	SeverityUnsafe                  // a lock can be granted twice in normal operation
)

// String returns "ok", "warning" or "unsafe".
func (s Severity) String() string {
	names := [...]string{"ok", "warning", "unsafe"}
	if int(s) < len(names) {
		return names[s]
	}
	return fmt.Sprintf("Severity(%d)", uint8(s))
}
