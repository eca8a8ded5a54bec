package locker

import (
	"container/list"
	"context"
	"sync"
	"time"
)

// The most releases and withdrawals that a Client has in flight in the background, for each shard.
const (
	maxCleanups        = 128
	maxExpiredCleanups = 4 // of leases that have run out; more would crowd out renewals
)

// cleanups runs background releases in FIFO order, with a bounded number of workers for each class.
type cleanups struct {
	work *sync.WaitGroup // counts the workers

	mu      sync.Mutex
	queues  map[cleanupClass]*cleanupQueue // only those with a worker
	closing time.Time                      // when the Client began to close; zero until then
}

type cleanupClass struct {
	shard   string
	expired bool // the lease blocks nobody any more, so only the backend's own state is left
}

type cleanupQueue struct {
	pending list.List // of cleanup
	workers int
}

type cleanup struct {
	values  context.Context
	start   time.Time // of the timeout
	timeout time.Duration
	run     func(context.Context)
}

// add queues a call of run with the values of ctx. The caller is counted in c.work.
func (c *cleanups) add(ctx context.Context, class cleanupClass, timeout time.Duration, run func(context.Context)) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.queues[class]
	if q == nil {
		q = new(cleanupQueue)
		c.queues[class] = q
	}
	q.pending.PushBack(cleanup{ctx, time.Now(), timeout, run})
	if q.workers < maxExpiredCleanups || !class.expired && q.workers < maxCleanups {
		q.workers++
		c.work.Go(func() { c.drain(class) })
	}
}

// close makes all queues empty within one timeout, even if the server hangs.
func (c *cleanups) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closing.IsZero() {
		c.closing = time.Now()
	}
}

func (c *cleanups) drain(class cleanupClass) {
	for next, ok := c.next(class); ok; next, ok = c.next(class) {
		ctx, cancel := context.WithDeadline(context.WithoutCancel(next.values), next.start.Add(next.timeout))
		next.run(ctx)
		cancel()
	}
}

// next returns the oldest cleanup of a class. If there is none, the calling worker must stop.
//
// A timeout includes the time in the queue, because an outage keeps adding withdrawals. Expired
// leases are at most those that were held, so they can wait for as long as the Client is open.
func (c *cleanups) next(class cleanupClass) (cleanup, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.queues[class]
	if q.pending.Len() == 0 {
		if q.workers--; q.workers == 0 {
			delete(c.queues, class)
		}
		return cleanup{}, false
	}
	next := q.pending.Remove(q.pending.Front()).(cleanup)
	switch {
	case !class.expired:
	case c.closing.IsZero():
		next.start = time.Now()
	case c.closing.After(next.start):
		next.start = c.closing
	}
	return next, true
}
