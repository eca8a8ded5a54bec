package transport

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
)

const (
	maxBatch     = 500 // calls per batch, so that the server gets to serve other clients
	maxBatches   = 16  // batches in flight, each on its own connection
	eagerBatches = 8   // batches in flight before further ones are delayed
	// setupTrips is how many round trips a batch may need on a new connection with TLS.
	setupTrips = 8
	firstDelay = 2 * time.Millisecond
)

// batcher groups concurrent calls, so that thousands of renewals take a few round trips.
//
// A batch that hangs must not block later calls, so they go out on other connections. Beyond the
// eager batches, the delay before the next one grows, which leaves connections to try when the
// network recovers.
type batcher struct {
	gate         *backend.Gate
	send         func(batch []*request, timeout time.Duration) (replied bool)
	eager, limit int

	mu        sync.Mutex
	queue     []*request
	starting  bool // a worker is about to take the queue
	inFlight  int
	lastSent  time.Time
	lastReply time.Time     // or when the batcher was last idle
	timeout   time.Duration // of the latest batch
	roundTrip time.Duration // of the latest batch that got a reply
	timer     *time.Timer   // calls dispatch after a delay
	closed    bool
}

func newBatcher(gate *backend.Gate, send func([]*request, time.Duration) bool, poolSize int, ordered bool) *batcher {
	b := &batcher{gate: gate, send: send, limit: max(1, min(maxBatches, poolSize-1)), eager: 1}
	if !ordered {
		b.eager = min(eagerBatches, b.limit/2+1)
	}
	b.timer = time.AfterFunc(time.Hour, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.dispatch()
	})
	b.timer.Stop()
	return b
}

func (b *batcher) add(r *request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		r.done(Result{}, errClosed)
		return
	}
	b.queue = append(b.queue, r)
	b.dispatch()
}

// dispatch starts a worker if another batch may be sent. The caller holds mu.
func (b *batcher) dispatch() {
	if len(b.queue) == 0 || b.starting || b.inFlight >= b.limit {
		return
	}
	if extra := b.inFlight - b.eager; extra >= 0 {
		delay := min(firstDelay<<(extra*maxBatches/(b.limit-b.eager)), b.timeout/time.Duration(b.limit-b.eager))
		if wait := delay - time.Since(b.lastSent); wait > 0 {
			b.timer.Reset(wait)
			return
		}
	}
	b.starting = b.gate.Go(b.work)
}

// work sends batches until the queue is empty.
func (b *batcher) work(context.Context) {
	runtime.Gosched() // lets callers that are ready to run join this batch
	b.mu.Lock()
	defer b.mu.Unlock()
	b.starting = false
	if b.inFlight == 0 {
		b.lastReply = time.Now()
	}
	b.inFlight++
	for batch := b.take(); len(batch) > 0; batch = b.take() {
		sent, timeout := b.lastSent, b.timeout
		b.dispatch()
		b.mu.Unlock()
		replied := b.send(batch, timeout)
		b.mu.Lock()
		if replied {
			b.lastReply, b.roundTrip = time.Now(), time.Since(sent)
		}
	}
	b.inFlight--
}

// take removes the next batch from the queue and sets its timeout. The caller holds mu.
func (b *batcher) take() (batch []*request) {
	// On a slow network, a new connection must survive a caller that gives up during its set-up.
	now, timeout := time.Now(), max(minTimeout, min(setupTrips*b.roundTrip, DefaultTimeout))
	for len(b.queue) > 0 && len(batch) < maxBatch {
		r := b.queue[0]
		b.queue[0], b.queue = nil, b.queue[1:]
		if r.abandoned(now) {
			r.done(Result{}, ErrTimeout)
			continue
		}
		batch = append(batch, r)
		timeout = max(timeout, min(r.deadline.Sub(now), maxTimeout))
	}
	if b.inFlight >= b.limit { // nothing else can be sent until this batch ends
		timeout = max(minTimeout, timeout/4)
	}
	if len(batch) > 0 {
		b.lastSent, b.timeout = now, timeout
	}
	return batch
}

func (b *batcher) hung() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.inFlight > 0 && time.Since(b.lastReply) > minTimeout
}

// close fails the calls that have not been sent.
func (b *batcher) close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	b.timer.Stop()
	for _, r := range b.queue {
		r.done(Result{}, errClosed)
	}
	b.queue = nil
}
