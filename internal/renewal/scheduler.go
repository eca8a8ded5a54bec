package renewal

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// few is the number of leases up to which renewals need no spreading.
const few = 64

// With more leases, renewals are moved forward by fractions of Term.Interval. These are the divisors.
const (
	spreadDivisor = 10 // at random, so that leases that were granted together drift apart
	gridDivisor   = 32 // and to a point on a grid, so that those due at about one time share a batch
)

// Scheduler schedules the renewals of leases, each identified by a value of type T. It uses one
// timer and no goroutine of its own. It is safe for concurrent use.
type Scheduler[T any] struct {
	batchLimit int               // the most entries in one request
	start      func(*Request[T]) // see New
	epoch      time.Time         // the origin of the grid of due times
	stalls     stalls            // has its own mutex

	mu          sync.Mutex
	size        int                  // entries that have been added and not removed
	waiting     queue[T]             // entries that are not due yet
	shards      map[string]*shard[T] // by Term.Shard
	timer       *time.Timer          // runs tick
	alarm       time.Time            // when the timer fires; zero if it is stopped
	behindUntil time.Time            // until when a late renewal is not news
}

// New returns a Scheduler that puts up to batch entries into one request.
//
// It calls start for each request while it holds its own mutex. The function must start a goroutine
// that sends the request and then calls [Scheduler.Finish].
func New[T any](batch int, start func(*Request[T])) *Scheduler[T] {
	return &Scheduler[T]{
		batchLimit: max(batch, 1),
		start:      start,
		epoch:      time.Now(),
		stalls:     stalls{yield: runtime.Gosched},
		waiting:    queue[T]{byDue: true},
		shards:     make(map[string]*shard[T]),
	}
}

// Add starts to renew a lease, unless e has already been removed. A request for this lease alone has
// the values of ctx.
func (s *Scheduler[T]) Add(ctx context.Context, e *Entry[T], value T, term Term) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !e.removed {
		e.ctx, e.value = ctx, value
		s.size++
		s.beginTerm(e, term)
	}
}

// Remove ends a lease's renewals, and may be called more than once. It returns nil if none is in
// flight, and otherwise a channel that is closed when they have finished.
func (s *Scheduler[T]) Remove(e *Entry[T]) <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	counted := e.ctx != nil && !e.removed // Remove can come before Add
	if counted {
		s.size--
	}
	e.removed = true
	e.dequeue()
	e.abandon(func(*Request[T]) bool { return true })
	if e.running == 0 {
		return nil
	}
	if e.idle == nil {
		e.idle = make(chan struct{})
	}
	return e.idle
}

// Begin returns a request that the caller sends itself, outside the schedule and its limits, and
// then passes to [Scheduler.Finish]. It returns nil if e has been removed.
func (s *Scheduler[T]) Begin(ctx context.Context, e *Entry[T]) *Request[T] {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e.removed {
		return nil
	}
	return newRequest(ctx, []*Entry[T]{e}, time.Now())
}

// Finish records the result for each of r's values, and frees its place.
func (s *Scheduler[T]) Finish(r *Request[T], results []Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	replied := false
	for i, e := range r.entries {
		s.record(e, r, results[i], now)
		if results[i].Outcome.isReply() {
			replied = true
		}
	}
	if r.IsScheduled() {
		r.shard.finish(r)
		if replied {
			r.shard.learnFromReply(r, s.stalls.ownDelay(now), now)
		}
		s.serve(r.shard, now)
	}
}

// Stop releases the timer. Call it after all entries have been removed.
func (s *Scheduler[T]) Stop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer != nil {
		s.timer.Stop()
	}
}

// record applies r's result to one of its entries.
func (s *Scheduler[T]) record(e *Entry[T], r *Request[T], result Result, now time.Time) {
	e.abandon(func(other *Request[T]) bool { return other == r })
	e.running--
	if e.running == 0 && e.idle != nil {
		close(e.idle)
	}
	if e.removed || e.term.Interval == 0 {
		return
	}
	switch result.Outcome {
	case Renewed:
		if result.Term.Start.After(e.term.Start) { // replies can arrive out of order
			e.abandon(func(other *Request[T]) bool { return other.IsScheduled() && other.sent.Before(r.sent) })
			s.beginTerm(e, result.Term)
		}
	case Failed:
		e.tried = true
		s.wait(e, now.Add(e.term.backoff(now, e.failures)))
		e.failures++
	case Repeat:
		s.wait(e, now)
	case Abandoned, Lost: // the entry is already waiting for its next attempt, or is about to be removed
	}
}

// beginTerm schedules the first attempt of a new term.
func (s *Scheduler[T]) beginTerm(e *Entry[T], term Term) {
	e.dequeue()
	e.term = term
	e.tried = false
	e.failures = 0
	if term.Interval != 0 {
		s.wait(e, s.firstAttemptAt(term))
	}
}

// firstAttemptAt returns when to renew a lease.
func (s *Scheduler[T]) firstAttemptAt(term Term) time.Time {
	due := term.Start.Add(term.Interval)
	if s.size <= few {
		return due
	}
	due = due.Add(-pace.Between(0, term.Interval/spreadDivisor))
	if s.batchLimit > 1 {
		grid := term.Interval/gridDivisor + 1 // never zero
		pastGrid := due.Sub(s.epoch) % grid
		due = due.Add(-pastGrid)
	}
	return due
}

// wait makes e ready at the given time.
func (s *Scheduler[T]) wait(e *Entry[T], due time.Time) {
	e.dequeue()
	e.due = due
	s.waiting.put(e)
	s.wakeAt(due)
}

// wakeAt makes tick run no later than the given time.
func (s *Scheduler[T]) wakeAt(at time.Time) {
	switch {
	case s.timer == nil:
		s.timer = time.AfterFunc(time.Until(at), s.tick)
	case s.alarm.IsZero() || at.Before(s.alarm):
		s.timer.Reset(time.Until(at))
	default:
		return
	}
	s.alarm = at
	s.stalls.setAlarm(at)
}
