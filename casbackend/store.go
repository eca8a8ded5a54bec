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
type Store interface {
	// Get returns the key's entry. It MUST see every Put that has succeeded, so it cannot read from
	// a cache or a replica. If the key has no record, Get returns an Entry with only Now set.
	Get(ctx context.Context, key string) (Entry, error)

	// Put writes rec and the store's current time if the key's version is old, in one atomic step,
	// and returns the new version. If old is empty, the key must have no record.
	//
	// Put returns ErrConflict only if it wrote nothing. After any other error the outcome is unknown.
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
	TTL    time.Duration // counted from the write; zero after a release
}

// Entry is the result of reading a record.
type Entry struct {
	Record
	Key     string // Get may leave it empty
	Version Version
	// Written and Now are the times of the last Put and of this read. They give the record's age, so
	// both MUST come from the store's clock, with a resolution of a millisecond or better.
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

// Watcher is a Store that reports changes. Without it, waiters only poll.
type Watcher interface {
	// Watch returns nil as soon as the key's version differs from seen, which it may do already.
	// A missed change or an error delays a waiter until its next poll.
	Watch(ctx context.Context, key string, seen Version) error
}

// Lister is a Store that can enumerate its records. Without it, [Backend.List] yields
// [errors.ErrUnsupported].
type Lister interface {
	// List returns one page of entries and the cursor of the next page. The cursor is empty for the
	// first page and after the last. List may omit records whose TTL has passed.
	List(ctx context.Context, cursor string) (page []Entry, next string, err error)
}

// Deleter is a Store that can delete records. Without it, every key keeps its record forever.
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
