package locker

import (
	"container/list"
	"context"
	"errors"
	"sync"
	"time"
)

// startCleanup moves an ended lock to stateCleaning, and queues the release of its lease. The caller
// holds l.mu.
func (l *Lock) startCleanup() {
	l.state = stateCleaning
	ranOut := !time.Now().Before(l.expiry())
	expired := ranOut && !l.renewals.inDoubt // a renewal in doubt may have extended the lease
	class := cleanupClass{shard: l.shard, expired: expired}
	l.client.cleanups.add(l.ctx, class, l.settings.releaseTimeout, l.cleanUp)
}

// cleanUp releases the lease of a lock in stateCleaning. No caller waits for the result, so it is
// only logged.
func (l *Lock) cleanUp(ctx context.Context) {
	deadline, _ := ctx.Deadline()
	err := l.stopRenewals(deadline)
	if err == nil {
		err = l.client.releaseLease(ctx, l.lease, l.settings)
	}
	switch {
	case errors.Is(err, ErrLost):
		// That is news only if the lock was not known to be lost, and its lease had time left.
		revoked := errors.Is(l.Err(), ErrReleased) && l.left(l.client.clock.Now()) > 0
		if revoked {
			l.settings.logger.WarnContext(ctx, "lock revoked before its release reached the server", "key", l.lease.Key, "token", l.lease.Token)
		}
	case err != nil:
		l.settings.logger.DebugContext(ctx, "cleanup of an ended lock failed", "key", l.lease.Key, "token", l.lease.Token, "error", err)
	}
	l.forget()
}

// The most releases and withdrawals that a Client has in flight in the background, for each class.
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

// cleanupClass identifies a queue. Each shard has its own, so that one that hangs delays no other.
type cleanupClass struct {
	shard   string // see Sharder
	expired bool   // the lease blocks nobody any more, so only the backend's own state is left
	overdue bool   // a withdrawal that has outlasted the release timeout
}

func (c cleanupClass) maxWorkers() int {
	if c.expired {
		return maxExpiredCleanups
	}
	return maxCleanups
}

// cleanupQueue holds the cleanups of one class.
type cleanupQueue struct {
	pending list.List // of cleanup
	workers int       // goroutines that are running drain
}

// cleanup is one background release.
type cleanup struct {
	values  context.Context       // supplies the values of run's context
	start   time.Time             // of the timeout
	timeout time.Duration         // run's context ends this long after start
	run     func(context.Context) // sends the release; called even if the timeout has passed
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
	q.pending.PushBack(cleanup{values: ctx, start: time.Now(), timeout: timeout, run: run})
	if q.workers < class.maxWorkers() {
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

// drain runs the cleanups of a class until none is left.
func (c *cleanups) drain(class cleanupClass) {
	for {
		next, ok := c.next(class)
		if !ok {
			return
		}
		ctx, cancel := context.WithDeadline(context.WithoutCancel(next.values), next.start.Add(next.timeout))
		next.run(ctx)
		cancel()
	}
}

// next returns the oldest cleanup of a class. If there is none, the calling worker must stop.
func (c *cleanups) next(class cleanupClass) (cleanup, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	q := c.queues[class]
	if q.pending.Len() == 0 {
		q.workers--
		if q.workers == 0 {
			delete(c.queues, class)
		}
		return cleanup{}, false
	}
	next := q.pending.Remove(q.pending.Front()).(cleanup)
	if class.expired {
		next.start = c.expiredTimeoutStart(next.start)
	}
	return next, true
}

// expiredTimeoutStart returns when the timeout starts for the cleanup of an expired lease. The caller
// holds c.mu.
//
// Other timeouts include the time in the queue, because an outage keeps adding withdrawals. Expired
// leases are at most those that were held, so they can wait for as long as the Client is open.
func (c *cleanups) expiredTimeoutStart(queued time.Time) time.Time {
	switch {
	case c.closing.IsZero():
		return time.Now()
	case c.closing.After(queued):
		return c.closing
	}
	return queued
}
