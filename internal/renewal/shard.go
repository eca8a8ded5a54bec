package renewal

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

// The most requests that one shard has in flight, besides one probe.
const (
	MaxRequests = 256 // with one lease each
	MaxBatches  = 8   // if the backend renews many leases at once
)

// A retry takes one unit from its shard's budget, and a reply adds retriesPerReply.
const (
	retryBudget     = 16
	retriesPerReply = 2
)

// unknownRoundTrip is longer than any real round trip, so the next reply replaces it.
const unknownRoundTrip = time.Duration(math.MaxInt64)

// shard holds the entries that are due on one server or connection, and limits its requests.
type shard[T any] struct {
	fresh   queue[T] // due for their first attempt
	retries queue[T] // due again after a failed or overdue attempt

	batch    batchSize     // how many entries a request may have
	limit    int           // MaxRequests or MaxBatches
	running  []*Request[T] // in flight, oldest first
	retrying int           // how many of them are retries
	budget   int           // how many more retries may be sent without a reply

	latency         time.Duration // how long the next reply may well take
	latestLatency   time.Duration // what the latest reply took; at most latency
	roundTrip       time.Duration // the quickest reply since no request was in flight
	lastReply       time.Time     // when the server last replied
	silentSince     time.Time     // there has been neither a reply nor a probe since
	overtakenBefore time.Time     // requests sent earlier have been overtaken
	lastDeadline    time.Time     // of the entries that were sent; the shard is forgotten after it
}

// newShard returns a shard for a backend that renews up to batchLimit leases in one request.
func newShard[T any](batchLimit int) *shard[T] {
	sh := &shard[T]{batch: newBatchSize(batchLimit), limit: MaxRequests, budget: retryBudget}
	if batchLimit > 1 {
		sh.limit = MaxBatches
	}
	return sh
}

// isUnused reports whether the shard has no work, and every lease that it last saw has run out.
func (sh *shard[T]) isUnused(now time.Time) bool {
	idle := len(sh.running) == 0 && sh.first() == nil
	return idle && now.After(sh.lastDeadline)
}

// first returns the ready entry with the earliest deadline, or nil.
func (sh *shard[T]) first() *Entry[T] { return earlier(sh.fresh.first(), sh.retries.first()) }

// next is like first, but returns only an entry that the limits allow to be sent.
func (sh *shard[T]) next() *Entry[T] {
	if len(sh.running) >= sh.limit {
		return nil
	}
	mayRetry := sh.budget > 0 && sh.retrying < sh.limit/2
	if !mayRetry {
		return sh.fresh.first()
	}
	return sh.first()
}

// earlier returns the entry with the earlier deadline. Either may be nil.
func earlier[T any](a, b *Entry[T]) *Entry[T] {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case b.term.Deadline.Before(a.term.Deadline):
		return b
	}
	return a
}

// sample returns a random ready entry for a probe. The earliest entries may all be on a server that
// hangs, if the backend does not name its shards.
func (sh *shard[T]) sample() *Entry[T] {
	entries := sh.fresh.entries
	if len(entries) == 0 {
		entries = sh.retries.entries
	}
	return entries[rand.IntN(len(entries))]
}

// tooLate reports whether e would take the place of another entry and expire before its reply.
func (sh *shard[T]) tooLate(e *Entry[T], now time.Time) bool {
	ready := sh.fresh.Len() + sh.retries.Len()
	room := (sh.limit - len(sh.running)) * sh.batch.size
	// The latest reply is the estimate, because sh.latency stays high after a pause, and would give up the
	// most urgent leases. It is padded by a quarter, and by half the tolerance in case it is near zero.
	needed := sh.latestLatency*5/4 + e.term.tolerance()/2
	left := e.term.Deadline.Sub(now)
	return ready > room && left < needed
}

// slowReply returns how long a reply may take on a server that is known to be slow: twice its latency,
// but at most one period, so that the lease has time left for a retry.
func (sh *shard[T]) slowReply(term Term) time.Duration { return min(2*sh.latency, term.Period) }

// overdueAt returns when to try e again if a request gets no reply. An earlier retry would only add load.
func (sh *shard[T]) overdueAt(e *Entry[T], sent time.Time) time.Time {
	return sent.Add(max(e.term.timeout(sent), sh.slowReply(e.term)))
}

// isOvertaken reports whether a request that was sent well after r has had its reply.
func (sh *shard[T]) isOvertaken(r *Request[T]) bool { return r.sent.Before(sh.overtakenBefore) }

// isWorkingToward reports whether the server is still replying to requests sent before r, so that a
// second request would only queue behind it.
func (sh *shard[T]) isWorkingToward(r *Request[T], tolerance time.Duration, now time.Time) bool {
	replying := now.Sub(sh.lastReply) < tolerance
	return replying && !sh.isOvertaken(r)
}

// cancelOvertaken makes room for an entry with the given term. It cancels the requests that have been
// overtaken and are not merely slow.
func (sh *shard[T]) cancelOvertaken(term Term, now time.Time) {
	patience := max(term.tolerance(), sh.slowReply(term))
	for _, r := range sh.running {
		stuck := sh.isOvertaken(r) && now.Sub(r.sent) >= patience
		if !stuck {
			break // the rest are younger
		}
		r.cancel()
	}
}

// start counts r as in flight.
func (sh *shard[T]) start(r *Request[T]) {
	if len(sh.running) == 0 {
		sh.roundTrip = unknownRoundTrip
		if sh.budget > 0 { // otherwise failures have left the shard idle, and it is still owed a reply
			sh.silentSince = r.sent
		}
	}
	sh.running = append(sh.running, r)
	if r.retry {
		sh.retrying++
		sh.budget = max(sh.budget-1, 0)
	}
}

// finish makes room for another request in place of r.
func (sh *shard[T]) finish(r *Request[T]) {
	i := slices.Index(sh.running, r)
	sh.running = slices.Delete(sh.running, i, i+1)
	if r.retry {
		sh.retrying--
	}
}

// learnFromReply refills the retry budget, and updates what is known about the server's speed.
func (sh *shard[T]) learnFromReply(r *Request[T], ownDelay time.Duration, now time.Time) {
	sh.lastReply = now
	sh.silentSince = now
	sh.budget = min(sh.budget+retriesPerReply, retryBudget)

	// The estimate rises at once, up to r.maxLatency. It falls by at most an eighth with each reply.
	took := now.Sub(r.sent)
	measured := min(took, r.maxLatency)
	decayed := sh.latency * 7 / 8
	sh.latency = max(measured, decayed)
	sh.latestLatency = measured
	sh.roundTrip = min(sh.roundTrip, took)

	next := sh.first()
	sh.batch.adjust(reply{
		entries: len(r.entries),
		at:      now,
		window:  r.term.window(sh.roundTrip) + ownDelay,
		prompt:  took < r.term.moment(),
		backlog: next != nil && now.Sub(next.due) > r.term.moment(),
	})

	// Replies often arrive slightly out of order. Only a request that has already taken twice as
	// long as this one counts as overtaken.
	passed := r.sent.Add(-took)
	if passed.After(sh.overtakenBefore) {
		sh.overtakenBefore = passed
	}
}
