package renewal

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"
)

// Term describes a lease from one renewal to the next.
type Term struct {
	Start    time.Time     // when the request that granted or renewed the lease was sent
	Deadline time.Time     // when the lease ends unless it is renewed
	Interval time.Duration // from Start to the next renewal; 0 for no automatic renewal
	Period   time.Duration // the default Interval, of which all timeouts are fractions
	Shard    string        // the server or connection that renews the lease
}

// Overdue returns the time by which the next renewal should have succeeded.
func (t Term) Overdue() time.Time {
	due := t.Start.Add(t.Interval)
	return due.Add(t.timeout(due))
}

// pause is the shortest time without a reply that means anything.
func (t Term) pause() time.Duration { return t.Period / 8 }

// timeout returns how long a request sent now may take before it is overdue. It shrinks toward the
// deadline, because an outage may end just before it.
func (t Term) timeout(now time.Time) time.Duration {
	return max(t.pause(), min(t.Period/2, t.Deadline.Sub(now)/3))
}

// backoff returns the delay after a failure. It doubles with each earlier failure, shrinks toward
// the deadline, and has 50% jitter so that clients do not retry in step.
func (t Term) backoff(now time.Time, failures int) time.Duration {
	least := t.Period / 16
	d := min(least<<min(failures, 3), max(least, t.Deadline.Sub(now)/6))
	return d/2 + rand.N(d+1)
}

// Entry is a Scheduler's record of one lease. The zero value is ready for [Scheduler.Add].
type Entry[T any] struct {
	value T
	ctx   context.Context // supplies the values for requests that renew only this entry
	term  Term

	queue *queue[T] // nil if the entry is in none
	index int
	due   time.Time
	tried bool // a request has been sent since term.Start, so the next one is a retry

	failures int           // since term.Start
	awaited  []*Request[T] // requests whose result still matters, oldest first
	running  int           // requests that have not returned, awaited or not
	removed  bool
	idle     chan struct{} // created by Remove; closed when running reaches zero
}

// abandon stops awaiting the requests that match. A request is canceled when no entry awaits it.
func (e *Entry[T]) abandon(match func(*Request[T]) bool) {
	e.awaited = slices.DeleteFunc(e.awaited, func(r *Request[T]) bool {
		if !match(r) {
			return false
		}
		if r.awaiting--; r.awaiting == 0 {
			r.cancel()
		}
		return true
	})
}

// oldest returns the oldest scheduled request that e awaits, or nil.
func (e *Entry[T]) oldest() *Request[T] {
	for _, r := range e.awaited {
		if r.shard != nil {
			return r
		}
	}
	return nil
}
