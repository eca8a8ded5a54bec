package casbackend

import (
	"context"
	"errors"
	"time"
)

// Store keeps one record per key. Keys that differ in any byte MUST have separate records.
//
// All methods MUST be safe for concurrent use and return soon after ctx is done. An error SHOULD
// match locker.ErrUnavailable during an outage. If the Store is an io.Closer, [Backend.Close] closes it.
//
// Package conformance/storetest tests these rules and those of the optional interfaces.
type Store interface {
	// Get returns the key's entry. It MUST see every Put that has succeeded, so it cannot read from
	// a cache or a replica. If the key has no record, Get returns an Entry with only Now set.
	// A read that fails MUST return an error.
	Get(ctx context.Context, key string) (Entry, error)

	// Put writes rec and the store's current time if the key's version is old, in one atomic step,
	// and returns the new version. If old is empty, the key must have no record.
	//
	// Put MUST NOT return ErrConflict unless it wrote nothing. After any other error the outcome is
	// unknown, unless the error matches locker.ErrRefused. See also [ErrTransient]. The record stays
	// until it is replaced or passed to [Deleter.Delete] or [Pruner.Prune]: the store MUST NOT expire it.
	Put(ctx context.Context, key string, old Version, rec Record) (Version, error)
}

// ErrConflict is returned by [Store.Put] if the key does not have the expected version.
var ErrConflict = errors.New("casbackend: version conflict")

// Version identifies one write of a record. It is not empty, and a key MUST never have the same
// version twice, even after a deletion or a loss of data. A random string is the simplest choice.
type Version string

// Record is a key's latest lease. A Store saves it unchanged, in columns or as JSON.
type Record struct {
	ID     string        // of the request; at most 36 bytes
	Holder string        // at most locker.MaxHolderLength bytes of UTF-8, which may include NUL
	Token  uint64        // at most 2^53
	TTL    time.Duration // counted from the write; zero after a release, and 100 years in a job record
}

// Entry is the result of reading a record.
type Entry struct {
	Record
	Key     string // Get may leave it empty
	Version Version
	// Written and Now are the times of the last Put and of this read. They give the record's age, so
	// both MUST come from the store's clock, with a resolution of a millisecond or better unless
	// the Store is a [CoarseClock].
	Written, Now time.Time
}

// remaining returns the time until the lease expires, or zero if the key is free.
func (e Entry) remaining() time.Duration {
	age := max(0, e.Now.Sub(e.Written))
	return max(0, e.TTL-age)
}

func (e Entry) held() bool { return e.remaining() > 0 }

func (e Entry) heldBy(id string) bool { return e.held() && e.ID == id }

// nextToken follows the store's clock, so that tokens increase even if the store loses its data.
func (e Entry) nextToken() uint64 { return max(e.Token+1, micros(e.Now)) }

func micros(t time.Time) uint64 { return uint64(max(0, t.UnixMicro())) }

// CoarseClock is a Store whose times are not exact, such as those in HTTP headers. It returns
// Entry.Written and Entry.Now as the store reports them. The Backend treats a lease as held for
// resolution + skew after its TTL, and includes the delay in Capabilities.Expiry. A released lock
// is free at once.
type CoarseClock interface {
	// ClockError returns the unit to which the store rounds times down, and the greatest difference
	// between the clocks of its servers. Now - Written MUST NOT exceed a record's true age by more
	// than their sum. [New] calls ClockError once, and fails if a result exceeds an hour.
	ClockError() (resolution, skew time.Duration)
}

// Watcher is a Store that reports changes. Without it or [Streamer], waiters only poll.
type Watcher interface {
	// Watch returns nil as soon as the key's version differs from seen, which it may do already.
	// A missed change or an error delays a waiter until its next poll. The call stays open
	// across polls.
	Watch(ctx context.Context, key string, seen Version) error
}

// Streamer is a Store that delivers the writes of a key. It takes precedence over [Watcher]. A waiter
// keeps one stream open and does not poll. It reads the key after a write other than a renewal, when
// the lease may have expired, and after 20 poll intervals without news.
type Streamer interface {
	// Stream calls changed, from one goroutine, for the writes of the key after version seen, until
	// ctx is done or the stream ends. It may skip a write, but MUST deliver the latest, even if that
	// preceded the call. A deletion has an empty version and record.
	//
	// After Stream returns, with or without an error, the waiter polls until it has opened another.
	Stream(ctx context.Context, key string, seen Version, changed func(Version, Record)) error
}

// Lister is a Store that can enumerate its records. Without it, [Backend.List] yields
// [errors.ErrUnsupported].
type Lister interface {
	// List returns one page of entries and the cursor of the next page. The cursor is empty for the
	// first page and after the last. List may omit records whose TTL has passed.
	List(ctx context.Context, cursor string) (page []Entry, next string, err error)
}

// Deleter is a Store that can delete records. Without it or [Pruner], every key keeps its record
// forever.
//
// A Deleter stores one more number, the floor, which stands in for all deleted records. For a key
// that has no record, Get MUST return the floor as the Token, so that tokens keep increasing. Put
// MUST return ErrConflict instead of creating a record whose Token does not exceed the floor, so
// that a delayed request cannot recreate a deleted record.
type Deleter interface {
	// Expired returns a batch of records whose TTL ended more than age ago, if there are any.
	Expired(ctx context.Context, age time.Duration) ([]Entry, error)

	// Delete first raises the stored floor to at least floor. It then deletes each of the entries
	// whose version is unchanged.
	Delete(ctx context.Context, entries []Entry, floor uint64) error
}

// Pruner is a Store that can delete records but cannot be a [Deleter], because it compares only one
// record at a time.
//
// The Backend then creates a free record before it grants a new key, so that a delayed create grants
// nothing. That takes two more requests. It deletes a record ten minutes after its lease has ended,
// and only if the store's clock has passed its token. Tokens therefore keep increasing unless that
// clock is set back by more than five minutes.
type Pruner interface {
	// Expired returns a batch of records whose TTL ended more than age ago, with their keys and times.
	Expired(ctx context.Context, age time.Duration) ([]Entry, error)

	// Prune deletes the key's record. If the key has another version or no record, it MUST delete
	// nothing, and returns nil or ErrConflict. The check and the deletion are one atomic step.
	Prune(ctx context.Context, key string, version Version) error
}

// Renewer is a Store that can renew many records with one request. Without it, each renewal is a Put.
type Renewer interface {
	// Renew gives each entry's record a new version and the store's current time, and returns the new
	// versions in the same order. There are at most 250 entries, and their times are not set.
	//
	// Renew MUST NOT write a record whose ID, Token or TTL differs from the entry's, or whose TTL has
	// passed, and MUST NOT move Written back. The check and the write are one atomic step per record.
	// It SHOULD ignore the entry's Version, which is out of date after a lost reply.
	//
	// The version MUST be empty for a record that was not written, and may be empty if that is unknown.
	// The Backend then falls back to Get and Put for that record. Renew SHOULD skip a record that it
	// would have to wait for, so that one key's trouble does not delay the others.
	Renew(ctx context.Context, entries []Entry) ([]Version, error)
}
