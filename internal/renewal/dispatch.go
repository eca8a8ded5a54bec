package renewal

import (
	"context"
	"time"
)

// tick moves the entries that are due to their shards, and sends what the shards have room for.
func (s *Scheduler[T]) tick() {
	defer s.stalls.measureSchedDelay() // last, so that it delays no request
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.alarm = time.Time{}
	s.stalls.setAlarm(s.alarm)
	for e := s.waiting.first(); e != nil; e = s.waiting.first() {
		if e.due.After(now) {
			s.wakeAt(e.due)
			break
		}
		s.makeReady(e, now)
	}
	for name, sh := range s.shards {
		s.serve(sh, now)
		if sh.isUnused(now) {
			delete(s.shards, name)
		}
	}
}

// makeReady moves an entry that is due to its shard. It postpones a retry while the server is working
// toward the entry's earlier request, or while this process has had no time to read the reply.
func (s *Scheduler[T]) makeReady(e *Entry[T], now time.Time) {
	sh := s.shard(e.term.Shard)
	if !e.tried {
		sh.fresh.put(e)
		return
	}
	tolerance := e.term.tolerance()
	oldest := e.oldest()
	replyExpected := oldest != nil && oldest.shard.isWorkingToward(oldest, tolerance, now)
	replyUnread := oldest != nil && s.stalls.readUntil(now).Before(oldest.sent)
	if replyExpected || replyUnread {
		s.wait(e, now.Add(tolerance))
		return
	}
	sh.retries.put(e)
}

// shard returns the named shard, and creates it if necessary.
func (s *Scheduler[T]) shard(name string) *shard[T] {
	sh := s.shards[name]
	if sh == nil {
		sh = newShard[T](s.batchLimit)
		s.shards[name] = sh
	}
	return sh
}

// serve sends ready entries as far as the shard's limits allow. If some remain, it makes room for
// them or probes the server.
func (s *Scheduler[T]) serve(sh *shard[T], now time.Time) {
	for e := sh.next(); e != nil; e = sh.next() {
		entries := s.take(sh, e.queue, now)
		if len(entries) > 0 {
			s.send(sh, entries, now)
		}
	}
	blocked := sh.first()
	if blocked == nil {
		return
	}
	tolerance := blocked.term.tolerance()
	sh.cancelOvertaken(blocked.term, s.stalls.readUntil(now))
	silent := now.Sub(sh.silentSince) >= tolerance
	if silent {
		s.probe(sh, now)
	}
	s.wakeAt(sh.silentSince.Add(tolerance))
}

// probe sends one ready entry to a silent server, regardless of the retry budget. A full shard must
// have an overdue request to cancel in exchange, and exceeds its limit by one until that call returns.
func (s *Scheduler[T]) probe(sh *shard[T], now time.Time) {
	sh.silentSince = now
	if len(sh.running) > sh.limit {
		return
	}
	if len(sh.running) == sh.limit {
		oldest := sh.running[0]
		overdue := sh.overdueAt(sh.first(), oldest.sent) // by the TTL of the entry that needs the room
		if s.stalls.readUntil(now).Before(overdue) {
			return
		}
		oldest.cancel()
	}
	s.send(sh, []*Entry[T]{sh.sample()}, now)
}

// take removes up to one request's worth of entries from q.
func (s *Scheduler[T]) take(sh *shard[T], q *queue[T], now time.Time) []*Entry[T] {
	var entries []*Entry[T]
	for len(entries) < sh.batch.size {
		e := q.first()
		if e == nil {
			break
		}
		if sh.tooLate(e, now) {
			s.wait(e, now.Add(e.term.moment())) // the shard may yet have room for it
			continue
		}
		e.dequeue()
		entries = append(entries, e)
	}
	return entries
}

// send starts a request, and schedules each entry's retry for the time when it becomes overdue.
func (s *Scheduler[T]) send(sh *shard[T], entries []*Entry[T], now time.Time) {
	first := entries[0]
	ctx := context.Background()
	if len(entries) == 1 {
		ctx = context.WithoutCancel(first.ctx)
	}
	retry := first.tried
	behind := s.noteLateness(first, now)
	for _, e := range entries {
		e.abandonReplaced()
		e.tried = true
		s.wait(e, sh.overdueAt(e, now))
		if e.term.Deadline.After(sh.lastDeadline) {
			sh.lastDeadline = e.term.Deadline
		}
	}
	r := newRequest(ctx, entries, now)
	r.Behind = behind
	r.shard = sh
	r.retry = retry
	r.term = first.term
	r.maxLatency = 2*sh.latency + r.term.tolerance() // one stall does not make the server slow
	sh.start(r)
	s.start(r)
}

// noteLateness returns the value of Request.Behind for a request that starts with e. That is how late
// e's first attempt is, if it is the first in a while to be overdue before it is sent.
func (s *Scheduler[T]) noteLateness(e *Entry[T], now time.Time) time.Duration {
	if s.size <= few { // a few leases are never late for lack of capacity
		return 0
	}
	overdueUnsent := !e.tried && !now.Before(e.term.Overdue())
	if !overdueUnsent {
		return 0
	}
	alreadyReported := now.Before(s.behindUntil)
	leaseLength := e.term.Deadline.Sub(e.term.Start)
	s.behindUntil = now.Add(leaseLength)
	if alreadyReported {
		return 0
	}
	return now.Sub(e.term.Start) - e.term.Interval
}
