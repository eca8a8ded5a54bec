package renewal

import (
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

// shard holds the entries that are due on one server or connection, and limits its requests.
type shard[T any] struct {
	fresh   queue[T] // due for their first attempt
	retries queue[T] // due again after a failed or overdue attempt

	batch    batchSize
	limit    int
	running  []*Request[T] // oldest first
	retrying int           // how many of them are retries
	budget   int

	latency         time.Duration // what the next reply is expected to take
	lastReply       time.Time
	silentSince     time.Time // there has been neither a reply nor a probe since
	overtakenBefore time.Time // requests sent earlier have been overtaken
	lastDeadline    time.Time // of the entries that were sent; the shard is forgotten after it
}

// first returns the ready entry with the earliest deadline, or nil.
func (sh *shard[T]) first() *Entry[T] { return earlier(sh.fresh.first(), sh.retries.first()) }

// next is like first, but returns only an entry that the limits allow to be sent.
func (sh *shard[T]) next() *Entry[T] {
	switch {
	case len(sh.running) >= sh.limit:
		return nil
	case sh.budget == 0 || sh.retrying >= sh.limit/2:
		return sh.fresh.first()
	}
	return sh.first()
}

func earlier[T any](a, b *Entry[T]) *Entry[T] {
	if a == nil || b != nil && b.term.Deadline.Before(a.term.Deadline) {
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
	crowded := sh.fresh.Len()+sh.retries.Len() > (sh.limit-len(sh.running))*sh.batch.size
	return crowded && e.term.Deadline.Sub(now) < sh.latency*5/4+e.term.pause()/2
}

// working reports whether the server is still replying to requests sent before r, so that a second
// request would only queue behind it.
func (sh *shard[T]) working(r *Request[T], pause time.Duration, now time.Time) bool {
	return now.Sub(sh.lastReply) < pause && !r.sent.Before(sh.overtakenBefore)
}

// cancelOvertaken cancels the requests that have been overtaken and were sent a pause ago.
func (sh *shard[T]) cancelOvertaken(pause time.Duration, now time.Time) {
	for _, r := range sh.running {
		if !r.sent.Before(sh.overtakenBefore) || now.Sub(r.sent) < pause {
			break
		}
		r.cancel()
		sh.batch.overtaken(len(r.entries), r.sent, now, pause)
	}
}

// start counts r as in flight.
func (sh *shard[T]) start(r *Request[T]) {
	if len(sh.running) == 0 && sh.budget > 0 {
		sh.silentSince = r.sent // an idle shard was owed no reply
	}
	sh.running = append(sh.running, r)
	if r.retry {
		sh.retrying++
		sh.budget = max(sh.budget-1, 0)
	}
}

// finish frees r's place, and learns from the reply if there was one.
func (sh *shard[T]) finish(r *Request[T], replied bool, now time.Time) {
	i := slices.Index(sh.running, r)
	sh.running = slices.Delete(sh.running, i, i+1)
	if r.retry {
		sh.retrying--
	}
	if !replied {
		return
	}
	took := now.Sub(r.sent)
	sh.lastReply, sh.silentSince = now, now
	sh.budget = min(sh.budget+retriesPerReply, retryBudget)
	sh.latency = max(min(took, r.longest), sh.latency*7/8)
	next := sh.first()
	sh.batch.replied(len(r.entries), r.sent, now, r.pause, next != nil && now.Sub(next.due) > r.pause/4)
	// Replies often arrive slightly out of order. Only a request that has already taken twice as
	// long as this one counts as overtaken.
	if passed := r.sent.Add(-took); passed.After(sh.overtakenBefore) {
		sh.overtakenBefore = passed
	}
}
