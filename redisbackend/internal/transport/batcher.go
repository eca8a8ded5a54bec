package transport

import (
	"context"
	"errors"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/script"
)

const (
	maxBatch = 512 // calls per batch, so that the server gets to serve other clients
	width    = 8   // batches in flight while the server replies
	// stallTimeout is how long the connections may make no progress before another one is tried.
	stallTimeout = 250 * time.Millisecond
	// requeueGrace is the least time that a request which is sent again may wait for a connection.
	requeueGrace = time.Second
	// orderedGap is the time between overlapping batches with Config.Ordered.
	orderedGap = 2 * time.Millisecond
)

// A link is a connection that carries one batch at a time.
type link interface {
	// send finishes the requests, except those that it returns to be sent again.
	send(batch []*Request) (again []*Request, usable bool)
	close()
}

// batcherState says whether a batcher may start a worker for the requests in its queue.
//
//	              start, with an               start, with no
//	              idle connection              idle connection
//	stateStarting <-------------- stateReady ------------------> stateConnecting
//	      |                         ^    ^                              |
//	      +-------------------------+    +------------------------------+
//	        the worker begins to serve     a request is added or requeued,
//	                                       or a batch is sent
//
//	any of those three -- drain --> stateDraining
//	any state          -- close --> stateClosed
//
// If the last worker ends in stateConnecting, the next one starts just as it would in stateReady.
type batcherState uint8

const (
	// stateReady means that a queued request gets a new worker as soon as the batcher's rules allow.
	stateReady batcherState = iota
	// stateStarting means that a worker has an idle connection and is about to take a batch. No
	// other worker starts, because that batch may empty the queue.
	stateStarting
	// stateConnecting means that a worker was started to open a connection, and that no demand has
	// arisen since. The same requests do not open a second connection.
	stateConnecting
	// stateDraining means that queued and new requests fail, while those in flight may finish.
	stateDraining
	// stateClosed means that the gate is closed too, and no batch is sent any more.
	stateClosed
)

// stopped reports whether the batcher accepts no more requests.
func (s batcherState) stopped() bool { return s == stateDraining || s == stateClosed }

// batcher groups the requests that wait for a connection. A worker is a goroutine that takes an idle
// connection or opens one, sends batches on it while there are any, and ends. The rules are:
//
//   - A free connection takes up to maxBatch requests, by priority and then by age. It stays busy
//     until the reply or Timeout, whether or not the callers still wait.
//   - A batch goes out when it has a renewal, or 1/width as many requests as are in flight. Smaller
//     ones would use up the connections, and leave most requests to wait for a whole round trip.
//   - If no connection is free, a new request opens one, up to width connections.
//   - Requests that these rules hold back, or that follow a failure to connect, get a connection when
//     nothing has been sent or opened for stallTimeout. There are at most limit connections.
//   - Requests stay in the queue until a connection is ready, so a server that hangs gets only
//     handshakes. They leave it within stallTimeout of being abandoned or timing out.
//   - If a connection fails, or all are silent for pace.Silence, the idle ones are not trusted either.
type batcher struct {
	gate    *backend.Gate // closed only under mu, along with stateClosed
	connect func() (link, error)
	limit   int           // of connections
	timeout time.Duration // for a request in the queue
	gap     time.Duration // between batches that overlap
	// borrowed means that connect sends nothing, so its success is no sign of life.
	borrowed bool
	drained  chan struct{} // closed when the last worker of a stopped batcher ends

	mu     sync.Mutex
	state  batcherState
	queues [script.CleanUp + 1][]*Request // by priority, oldest first
	idle   []link                         // connections without a worker, most recently used last

	workers    int // each has a connection or is opening one
	connecting int // the workers that are opening one
	inFlight   int // requests that have been sent and await their replies

	connectFailed bool      // the latest attempt to connect has failed
	lastProgress  time.Time // when a batch was last sent, or a worker started
	silentSince   time.Time // since when a reply is awaited and none has come; zero if none is

	timer   *time.Timer // calls tick
	timerAt time.Time   // when it fires; zero if it is stopped
}

func newBatcher(gate *backend.Gate, connect func() (link, error), limit int, timeout time.Duration) *batcher {
	b := &batcher{gate: gate, connect: connect, limit: limit, timeout: timeout, drained: make(chan struct{})}
	b.timer = time.AfterFunc(math.MaxInt64, b.tick) // a timer cannot be created stopped
	b.timer.Stop()
	return b
}

// add queues requests. Each is finished later, with its reply or an error.
func (b *batcher) add(requests []Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	for i := range requests {
		r := &requests[i]
		r.queue = b
		r.added = now
		r.sendBy = now.Add(b.timeout)
		b.queues[r.call.Priority] = append(b.queues[r.call.Priority], r)
	}
	b.noteDemand()
	b.dispatch(now)
}

// noteDemand records that the queue may need another connection than the one being opened. The
// caller holds mu.
func (b *batcher) noteDemand() {
	if b.state == stateConnecting {
		b.state = stateReady
	}
}

// dispatch starts a worker if the rules allow it, and keeps the timer set while requests wait. The
// caller holds mu, as for all methods down to take.
func (b *batcher) dispatch(now time.Time) {
	if b.state.stopped() {
		b.drop(errClosed, everything)
		return
	}
	if b.state == stateStarting || b.queued() == 0 {
		return
	}
	if wait := b.delay(now); wait > 0 {
		b.tickWithin(now, wait)
		return
	}
	b.start(now)
	if b.state == stateConnecting { // the requests stay in the queue meanwhile
		b.tickWithin(now, stallTimeout)
	}
}

// tickWithin makes the timer fire after wait, unless it is set to fire sooner.
func (b *batcher) tickWithin(now time.Time, wait time.Duration) {
	at := now.Add(wait)
	if b.timerAt.IsZero() || at.Before(b.timerAt) {
		b.timerAt = at
		b.timer.Reset(wait)
	}
}

// delay returns the time until another worker may start, or until that must be checked again.
func (b *batcher) delay(now time.Time) time.Duration {
	mayConnect := b.workers < width && !b.connectFailed
	connectionAvailable := len(b.idle) > 0 || mayConnect
	switch {
	case b.workers == 0:
		return 0
	case b.workers >= b.limit, b.state == stateConnecting:
		return stallTimeout // none may start, but abandoned requests must leave the queue
	case b.worthBatch() && connectionAvailable:
		return b.gap - now.Sub(b.lastProgress)
	}
	return stallTimeout - now.Sub(b.lastProgress)
}

func (b *batcher) queued() (n int) {
	for _, queue := range b.queues {
		n += len(queue)
	}
	return n
}

// worthBatch reports whether the queued requests are urgent or numerous enough for a batch.
func (b *batcher) worthBatch() bool {
	hasRenewal := len(b.queues[script.Renewal]) > 0
	return hasRenewal || b.queued()*width >= b.inFlight
}

// start starts a worker, on an idle connection if there is one that can be trusted.
func (b *batcher) start(now time.Time) {
	var l link
	var stale []link
	if b.hung(now) {
		stale = b.takeIdle()
	}
	if last := len(b.idle) - 1; last >= 0 {
		l = b.idle[last]
		b.idle = b.idle[:last]
		b.state = stateStarting
	} else {
		b.connecting++
		b.state = stateConnecting
	}
	b.workers++
	b.noteSending(now)
	// A renewal does not wait for company, because a yield lasts until every busy goroutine has run.
	yield := l != nil && len(b.queues[script.Renewal]) == 0
	b.gate.Go(func(context.Context) { // it runs, because the gate closes only under mu
		closeAll(stale)
		if yield {
			runtime.Gosched() // lets callers that are ready to run join the batch
		}
		b.work(l)
	})
}

// takeIdle removes all idle connections. The caller closes them after it has unlocked mu.
func (b *batcher) takeIdle() []link {
	idle := b.idle
	b.idle = nil
	return idle
}

// noteSending records that a batch or a handshake is about to be sent, so a reply is awaited.
func (b *batcher) noteSending(now time.Time) {
	b.lastProgress = now
	if b.silentSince.IsZero() {
		b.silentSince = now
	}
}

// hung reports whether replies are awaited, and no connection has had one for [pace.Silence].
func (b *batcher) hung(now time.Time) bool {
	return !b.silentSince.IsZero() && now.Sub(b.silentSince) > pace.Silence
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

// take removes the next batch from the queues. It fails the abandoned requests that it meets.
func (b *batcher) take() (batch []*Request) {
	for p := range b.queues {
		for queue := &b.queues[p]; len(*queue) > 0; {
			r := (*queue)[0]
			if !fits(batch, r) {
				return batch
			}
			(*queue)[0] = nil // so that the queue's array does not keep r alive
			*queue = (*queue)[1:]
			if err := r.ctx.Err(); err != nil {
				r.finish(err)
				continue
			}
			r.taken = true
			batch = append(batch, r)
		}
	}
	return batch
}

// fits reports whether r may join batch. A query is a batch of its own.
func fits(batch []*Request, r *Request) bool {
	if len(batch) == 0 {
		return true
	}
	hasQuery := r.query != nil || batch[0].query != nil
	return len(batch) < maxBatch && !hasQuery
}

// tick fails the requests that are abandoned or overdue, and checks again whether to start a worker.
func (b *batcher) tick() {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.timerAt = time.Time{}
	b.drop(ErrTimeout, func(r *Request) bool { return r.ctx.Err() != nil || now.After(r.sendBy) })
	b.dispatch(now)
}

// work is a worker. It sends batches on l, or on a new connection if l is nil.
func (b *batcher) work(l link) {
	var err error
	connects := l == nil
	began := time.Now()
	if connects {
		l, err = b.connect()
	}
	var stale []link
	defer func() { closeAll(stale) }()
	b.mu.Lock()
	defer b.mu.Unlock()
	if connects {
		b.finishConnect(err)
	} else if b.state == stateStarting { // and not stopped since
		b.state = stateReady
	}
	if err != nil {
		b.failUnserved(err, began)
	} else if usable := b.serve(l); usable {
		b.idle = append(b.idle, l)
	} else {
		stale = append(b.takeIdle(), l)
	}
	b.finishWorker()
	b.dispatch(time.Now())
}

// failUnserved fails the queued requests with the error of an attempt to connect, unless another
// connection can serve them. The caller is the worker that has made the attempt, and holds mu.
func (b *batcher) failUnserved(err error, began time.Time) {
	othersConnected := b.workers - 1 - b.connecting
	if othersConnected > 0 || len(b.idle) > 0 {
		return
	}
	// What closed this connection may have been over before a later request arrived. A pause that
	// has outlasted this attempt may still end within that request's own time limit.
	mayPass := isBroken(err) || errors.Is(err, ErrTimeout)
	b.drop(err, func(r *Request) bool {
		deservesOwnAttempt := mayPass && r.added.After(began)
		return !deservesOwnAttempt
	})
}

// finishWorker notes that a worker ends. The caller holds mu.
func (b *batcher) finishWorker() {
	b.workers--
	if b.workers > 0 {
		return
	}
	b.silentSince = time.Time{}
	if b.state.stopped() {
		close(b.drained) // only once, because no worker starts any more
	}
}

// finishConnect notes the result of an attempt to connect. The caller holds mu.
func (b *batcher) finishConnect(err error) {
	b.connecting--
	b.connectFailed = err != nil
	serverReplied := err == nil && !b.borrowed
	if serverReplied {
		b.silentSince = time.Time{}
	}
}

// serve sends one batch, and more while the queue is worth them. It reports whether l can be used
// again. The caller holds mu, which serve unlocks during each round trip.
func (b *batcher) serve(l link) bool {
	for b.state != stateClosed {
		batch := b.take()
		if len(batch) == 0 {
			return true
		}
		now := time.Now()
		b.noteSending(now)
		b.inFlight += len(batch)
		b.noteDemand() // what did not fit needs another connection
		b.dispatch(now)
		b.mu.Unlock()
		again, usable := l.send(batch)
		b.mu.Lock()
		b.inFlight -= len(batch)
		b.requeue(again)
		if !usable {
			return false
		}
		b.silentSince = time.Time{}
		if !b.worthBatch() {
			break
		}
	}
	return b.state != stateClosed
}

// requeue puts requests back at the front, in their order. Even one that has timed out on its
// connection may wait requeueGrace for another. The caller holds mu.
func (b *batcher) requeue(requests []*Request) {
	var front [len(b.queues)][]*Request
	for _, r := range requests {
		r.taken = false
		b.noteDemand()
		if soon := time.Now().Add(requeueGrace); r.sendBy.Before(soon) {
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
	if b.state != stateClosed {
		b.state = stateDraining
	}
	b.drop(errClosed, everything)
	busy := b.workers > 0
	grace := slowReply
	if !b.silentSince.IsZero() {
		grace -= time.Since(b.silentSince)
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
	b.state = stateClosed
	b.gate.Close()
	idle := b.takeIdle()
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
