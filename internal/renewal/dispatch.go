package renewal

import (
	"context"
	"time"
)

// tick moves the entries that are due to their shards, and sends what the shards have room for.
func (s *Scheduler[T]) tick() {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.alarm = time.Time{}
	for e := s.waiting.first(); e != nil; e = s.waiting.first() {
		if e.due.After(now) {
			s.wakeAt(e.due)
			break
		}
		switch sh, r := s.shard(e.term.Shard), e.oldest(); {
		case !e.tried:
			sh.fresh.put(e)
		case r != nil && r.shard.working(r, e.term.pause(), now):
			s.wait(e, now.Add(e.term.pause()))
		default:
			sh.retries.put(e)
		}
	}
	for name, sh := range s.shards {
		s.serve(sh, now)
		if len(sh.running) == 0 && sh.first() == nil && now.After(sh.lastDeadline) {
			delete(s.shards, name)
		}
	}
}

func (s *Scheduler[T]) shard(name string) *shard[T] {
	sh := s.shards[name]
	if sh == nil {
		sh = &shard[T]{batch: newBatchSize(s.batch), limit: MaxRequests, budget: retryBudget}
		if s.batch > 1 {
			sh.limit = MaxBatches
		}
		s.shards[name] = sh
	}
	return sh
}

// serve sends ready entries as far as the shard's limits allow. If some remain, it makes room for
// them or probes the server.
func (s *Scheduler[T]) serve(sh *shard[T], now time.Time) {
	for e := sh.next(); e != nil; e = sh.next() {
		if entries := s.take(sh, e.queue, now); len(entries) > 0 {
			s.send(sh, entries, now)
		}
	}
	blocked := sh.first()
	if blocked == nil {
		return
	}
	pause := blocked.term.pause()
	sh.cancelOvertaken(pause, now)
	if now.Sub(sh.silentSince) >= pause {
		sh.silentSince = now
		if len(sh.running) == sh.limit {
			sh.running[0].cancel()
		}
		if len(sh.running) <= sh.limit {
			s.send(sh, []*Entry[T]{sh.sample()}, now)
		}
	}
	s.wakeAt(sh.silentSince.Add(pause))
}

// take removes up to one request's worth of entries from q.
func (s *Scheduler[T]) take(sh *shard[T], q *queue[T], now time.Time) []*Entry[T] {
	var entries []*Entry[T]
	for e := q.first(); e != nil && len(entries) < sh.batch.size; e = q.first() {
		if sh.tooLate(e, now) {
			s.wait(e, now.Add(e.term.pause()/4))
			continue
		}
		e.dequeue()
		entries = append(entries, e)
	}
	return entries
}

// send starts a request, and schedules each entry's retry for the time when it becomes overdue.
func (s *Scheduler[T]) send(sh *shard[T], entries []*Entry[T], now time.Time) {
	first, ctx := entries[0], context.Background()
	if len(entries) == 1 {
		ctx = context.WithoutCancel(first.ctx)
	}
	retry, behind := first.tried, s.fallsBehind(first, now)
	for _, e := range entries {
		// The term's oldest request may only be slow, so it continues. This one replaces any other.
		oldest := e.oldest()
		e.abandon(func(r *Request[T]) bool { return r.shard != nil && (r != oldest || !e.tried) })
		e.tried = true
		s.wait(e, now.Add(max(e.term.timeout(now), min(2*sh.latency, e.term.Period))))
		if e.term.Deadline.After(sh.lastDeadline) {
			sh.lastDeadline = e.term.Deadline
		}
	}
	r := newRequest(ctx, entries, now)
	r.shard, r.retry, r.Behind = sh, retry, behind
	r.pause = first.term.pause()
	r.longest = 2*sh.latency + r.pause // one stall does not make the server slow
	sh.start(r)
	s.start(r)
}

// fallsBehind returns how late e's first attempt is, if it is the first in a while to be overdue
// before it is sent. A few leases are never late for lack of capacity.
func (s *Scheduler[T]) fallsBehind(e *Entry[T], now time.Time) time.Duration {
	if e.tried || s.size <= few || now.Before(e.term.Overdue()) {
		return 0
	}
	known := now.Before(s.behind)
	s.behind = now.Add(e.term.Deadline.Sub(e.term.Start))
	if known {
		return 0
	}
	return now.Sub(e.term.Start) - e.term.Interval
}
