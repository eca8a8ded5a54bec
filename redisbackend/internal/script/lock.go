package script

import (
	"strconv"
	"time"

	"github.com/locker/locker"
)

var (
	acquireScript = assemble("state", "queue", "grant", "acquire")
	extendScript  = assemble("state", "extend")
	releaseScript = assemble("state", "queue", "release")
	breakScript   = assemble("state", "queue", "break")
	inspectScript = assemble("state", "queue", "inspect")
	forgetScript  = assemble("state", "queue", "forget")
	reclaimScript = assemble("state", "reclaim")
)

// Mode says how a request uses the queue.
type Mode string

// The modes.
const (
	Once Mode = "once" // do not wait
	Wait Mode = "wait" // join the queue if refused
	Poll Mode = "poll" // like Wait, for a request that was refused before
)

// Acquire grants the lock, or renews it if the request holds it already.
// It replies OK with the token, Held or Queued with the holder, or Finished.
func (s *Store) Acquire(req locker.Request, mode Mode) Call {
	c := s.call(acquireScript, req.Key, req.ID, micros(req.TTL), req.Holder, string(mode))
	c.Durable = true
	return c
}

// Lease returns the lease for a request that was sent at start and granted.
func Lease(req locker.Request, token uint64, start time.Time) locker.Lease {
	ttl := (req.TTL + time.Microsecond - 1).Truncate(time.Microsecond)
	return locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, Token: token, TTL: ttl, Start: start}
}

// Extend renews a lease. It replies OK or Lost.
func (s *Store) Extend(lease locker.Lease) Call {
	c := s.call(extendScript, lease.Key, lease.ID, micros(lease.TTL)).StateOnly()
	c.Durable, c.Urgent = true, true
	return c
}

// ReleaseKind says what a release has to undo besides the grant.
type ReleaseKind string

// The kinds of release. Each includes the ones before it.
const (
	ReleasePlain  ReleaseKind = "plain"
	ReleaseQueued ReleaseKind = "queued"   // the request may be in the queue
	ReleaseLate   ReleaseKind = "late"     // a copy of the request may be in flight
	Withdraw      ReleaseKind = "withdraw" // the request may never have been granted; always OK
)

// Release frees the lock if the request holds it, and wakes the first waiter.
// It replies OK or Lost, and the same again if it is repeated.
func (s *Store) Release(name, id string, kind ReleaseKind) Call {
	c := s.call(releaseScript, name, id, string(kind))
	c.Urgent = true
	return c
}

// Break revokes the grant that has the given ID or token, and notifies its holder.
// It replies OK or Lost.
func (s *Store) Break(name, id string, token uint64) Call {
	return s.call(breakScript, name, id, strconv.FormatUint(token, 10))
}

// Inspect counts the waiters. It replies Held with the holder, or OK.
func (s *Store) Inspect(name string) Call { return s.call(inspectScript, name, "") }

// Forget shortens the retention of an unused lock to TombstoneTTL. It replies OK or Held.
func (s *Store) Forget(name string) Call { return s.call(forgetScript, name, "") }

// Reclaim sets an expiry on a pinned lock whose lease has ended. It replies OK or Skipped.
func (s *Store) Reclaim(name string) Call { return s.call(reclaimScript, name, "").StateOnly() }
