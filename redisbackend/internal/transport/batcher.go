package transport

import (
	"context"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
)

const (
	maxBatch = 512 // calls per batch, so that the server gets to serve other clients
	width    = 8   // batches in flight while the server replies
	// patience is how long the connections may make no progress before another one is tried.
	patience = 250 * time.Millisecond
	// hungAfter is how long they may all be silent before they count as dead.
	hungAfter = time.Second
	// orderedGap is the time between overlapping batches with Config.Ordered.
	orderedGap = 2 * time.Millisecond
)

// A link is a connection that carries one batch at a time.
type link interface {
	// send finishes the requests, except those that it returns to be sent again.
	send(batch []*Request) (again []*Request, usable bool)
	close()
}

// batcher groups the requests that wait for a connection. Its rules are:
//
//   - A free connection takes up to maxBatch requests, by priority and then by age. It stays busy
//     until the reply or Timeout, whether or not the callers still wait.
//   - A batch goes out when it has a renewal, or 1/width as many requests as are in flight. Smaller
//     ones would use up the connections, and leave most requests to wait for a whole round trip.
//   - If no connection is free, a new request opens one, up to width connections.
//   - Requests that these rules hold back, or that follow a failure to connect, get a connection when
//     nothing has been sent or opened for patience. There are never more than limit connections.
//   - Requests stay in the queue until a connection is ready, so a server that hangs gets only
//     handshakes. They leave it within patience of being abandoned or timing out.
//   - If a connection fails, or all are silent for hungAfter, the idle ones are not trusted either.
type batcher struct {
	gate    *backend.Gate
	connect func() (link, error)
	limit   int
	timeout time.Duration // for a request in the queue
	gap     time.Duration // between batches that overlap
	// borrowed means that connect sends nothing, so its success is no sign of life.
	borrowed bool

	mu         sync.Mutex
	queues     [script.CleanUp + 1][]*Request
	idle       []link
	workers    int           // each has a connection or is opening one
	inFlight   int           // requests
	connecting int           // workers without a connection
	starting   bool          // a worker with a connection is about to take a batch
	wanted     bool          // a request has arrived since the last worker started
	failed     bool          // the latest attempt to connect
	progress   time.Time     // when a batch was last sent, or a worker started
	waiting    time.Time     // since when a reply is awaited and none has come; zero if none is
	drained    chan struct{} // made by drain, and closed when no worker is left
	timer      *time.Timer
	timerAt    time.Time // zero if the timer is stopped
}

func newBatcher(gate *backend.Gate, connect func() (link, error), limit int, timeout time.Duration) *batcher {
	b := &batcher{gate: gate, connect: connect, limit: limit, timeout: timeout}
	b.timer = time.AfterFunc(time.Hour, b.tick)
	b.timer.Stop()
	return b
}

func (b *batcher) add(requests []Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	for i := range requests {
		r := &requests[i]
		r.queue, r.added, r.sendBy = b, now, now.Add(b.timeout)
		b.queues[r.call.Priority] = append(b.queues[r.call.Priority], r)
	}
	b.wanted = true
	b.dispatch(now)
}

// dispatch starts a worker if the rules allow it, and keeps the timer set while requests wait. The
// caller holds mu, as for all methods down to take.
func (b *batcher) dispatch(now time.Time) {
	if b.drained != nil || b.gate.Context().Err() != nil {
		b.drop(errClosed, everything)
	}
	if b.starting || b.queued() == 0 {
		return
	}
	wait := b.delay(now)
	if wait <= 0 {
		b.start(now)
		wait = patience
	}
	if at := now.Add(wait); !b.starting && (b.timerAt.IsZero() || at.Before(b.timerAt)) {
		b.timerAt = at
		b.timer.Reset(wait)
	}
}

// delay returns the time until another worker may start, or until that must be checked again.
func (b *batcher) delay(now time.Time) time.Duration {
	switch {
	case b.workers == 0:
		return 0
	case b.workers >= b.limit, !b.wanted:
		return patience
	case b.ripe() && (len(b.idle) > 0 || b.workers < width && !b.failed):
		return b.gap - now.Sub(b.progress)
	}
	return patience - now.Sub(b.progress)
}

func (b *batcher) queued() (n int) {
	for _, queue := range b.queues {
		n += len(queue)
	}
	return n
}

// ripe reports whether the queued requests are worth a batch.
func (b *batcher) ripe() bool {
	return len(b.queues[script.Renewal]) > 0 || b.queued()*width >= b.inFlight
}

func (b *batcher) start(now time.Time) {
	var l link
	var stale []link
	if b.hung(now) {
		stale, b.idle = b.idle, nil
	}
	if last := len(b.idle) - 1; last >= 0 {
		l, b.idle, b.starting = b.idle[last], b.idle[:last], true
	} else {
		b.connecting++
	}
	b.workers++
	b.wanted = false
	b.await(now)
	b.gate.Go(func(context.Context) { // the gate closes only under mu
		closeAll(stale)
		b.work(l)
	})
}

// await notes that something is being sent.
func (b *batcher) await(now time.Time) {
	if b.progress = now; b.waiting.IsZero() {
		b.waiting = now
	}
}

func (b *batcher) hung(now time.Time) bool {
	return !b.waiting.IsZero() && now.Sub(b.waiting) > hungAfter
}

func everything(*Request) bool { return true }

// drop fails the queued requests that match.
func (b *batcher) drop(err error, match func(*Request) bool) {
	for p, queue := range b.queues {
		b.queues[p] = slices.DeleteFunc(queue, func(r *Request) bool {
			matches := match(r)
			if matches {
				r.finish(err)
			}
			return matches
		})
	}
}

// take removes the next batch from the queues. A query is a batch of its own.
func (b *batcher) take() (batch []*Request) {
	for p := range b.queues {
		for queue := &b.queues[p]; len(*queue) > 0; {
			r := (*queue)[0]
			if len(batch) == maxBatch || len(batch) > 0 && (r.query != nil || batch[0].query != nil) {
				return batch
			}
			(*queue)[0], *queue = nil, (*queue)[1:]
			if err := r.ctx.Err(); err != nil {
				r.finish(err)
				continue
			}
			r.taken, batch = true, append(batch, r)
		}
	}
	return batch
}

func (b *batcher) tick() {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.timerAt = time.Time{}
	b.drop(ErrTimeout, func(r *Request) bool { return r.ctx.Err() != nil || now.After(r.sendBy) })
	b.dispatch(now)
}

// work sends batches on l, or on a new connection if l is nil.
func (b *batcher) work(l link) {
	var err error
	fresh, began := l == nil, time.Now()
	if fresh {
		l, err = b.connect()
	} else {
		runtime.Gosched() // lets callers that are ready to run join the batch
	}
	var stale []link
	defer func() { closeAll(stale) }()
	b.mu.Lock()
	defer b.mu.Unlock()
	if fresh {
		b.finishConnect(err)
	} else {
		b.starting = false
	}
	switch {
	case err != nil && b.workers-1 == b.connecting && len(b.idle) == 0: // nothing could serve them
		// What closed this connection may have been over before a later request arrived.
		b.drop(err, func(r *Request) bool { return !isBroken(err) || !r.added.After(began) })
	case err != nil:
	case b.serve(l):
		b.idle = append(b.idle, l)
	default:
		stale, b.idle = append(b.idle, l), nil
	}
	if b.workers--; b.workers == 0 {
		b.waiting = time.Time{}
		if b.drained != nil {
			close(b.drained) // no worker starts any more
		}
	}
	b.dispatch(time.Now())
}

// finishConnect notes the result of an attempt to connect. The caller holds mu.
func (b *batcher) finishConnect(err error) {
	b.connecting--
	b.failed = err != nil
	if err == nil && !b.borrowed {
		b.waiting = time.Time{}
	}
}

// serve sends batches while the queue is ripe, and reports whether l can be used again. The caller
// holds mu.
func (b *batcher) serve(l link) bool {
	for b.gate.Context().Err() == nil {
		batch := b.take()
		if len(batch) == 0 {
			return true
		}
		now := time.Now()
		b.await(now)
		b.inFlight += len(batch)
		b.wanted = true // what did not fit needs another connection
		b.dispatch(now)
		b.mu.Unlock()
		again, usable := l.send(batch)
		b.mu.Lock()
		b.inFlight -= len(batch)
		b.requeue(again)
		if !usable {
			return false
		}
		b.waiting = time.Time{}
		if !b.ripe() {
			break
		}
	}
	return b.gate.Context().Err() == nil
}

// requeue puts requests back at the front, in their order. Even one that has timed out on its
// connection may wait briefly for another.
func (b *batcher) requeue(requests []*Request) {
	var front [len(b.queues)][]*Request
	for _, r := range requests {
		r.taken, b.wanted = false, true
		if soon := time.Now().Add(hungAfter); r.sendBy.Before(soon) {
			r.sendBy = soon
		}
		front[r.call.Priority] = append(front[r.call.Priority], r)
	}
	for p := range front {
		b.queues[p] = slices.Insert(b.queues[p], 0, front[p]...)
	}
}

// drain fails the queued requests and all later ones. It then waits for those in flight, until the
// server has been silent for slowReply.
func (b *batcher) drain() {
	b.mu.Lock()
	if b.drained == nil {
		b.drained = make(chan struct{})
	}
	b.drop(errClosed, everything)
	busy, grace := b.workers > 0, slowReply
	if !b.waiting.IsZero() {
		grace -= time.Since(b.waiting)
	}
	b.mu.Unlock()
	if !busy {
		return
	}
	timer := time.NewTimer(grace)
	defer timer.Stop()
	select {
	case <-b.drained:
	case <-timer.C:
	}
}

// close closes the gate and the idle connections, and fails the queued requests.
func (b *batcher) close() {
	b.mu.Lock()
	b.gate.Close()
	idle := b.idle
	b.idle = nil
	b.timer.Stop()
	b.drop(errClosed, everything)
	b.mu.Unlock()
	closeAll(idle)
}

func closeAll(links []link) {
	for _, l := range links {
		l.close()
	}
}
