package locker

import (
	"container/list"
	"context"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/locker/locker/internal/hint"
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

// A withdrawal undoes a request whose outcome is unknown. It is a release that nobody waits for, and has
// the same attempts.
//
// It makes them in two queues. The first is for the release timeout. If the server is silent for longer,
// the withdrawal goes on in the second, where it delays no new one, and where Close does not wait for it.
type withdrawal struct {
	client   *Client
	settings *settings
	lease    Lease
	shard    string
	tries    attempts
	failure  error // of the attempts in the first queue
}

// withdraw starts a withdrawal in the background.
func (c *Client) withdraw(ctx context.Context, lease Lease, s *settings) {
	w := &withdrawal{client: c, settings: s, lease: lease, shard: c.renewer.shard(lease)}
	w.tries = s.newAttempts(0, NoLimit) // the request may be granted at any time, so its TTL is no limit
	c.cleanups.add(ctx, cleanupClass{shard: w.shard}, s.releaseTimeout, w.begin)
}

// begin makes the attempts that fit into the release timeout, at which ctx ends.
func (w *withdrawal) begin(ctx context.Context) {
	err := w.client.repeatRelease(ctx, w.lease, &w.tries, w.settings)
	timeout, _ := ctx.Deadline()
	interrupted := !isFinalResult(err) && !time.Now().Before(timeout)
	if left := time.Until(w.tries.deadline); interrupted && left > 0 {
		w.failure = err
		w.client.cleanups.add(ctx, cleanupClass{shard: w.shard, overdue: true}, left, w.resume)
		return
	}
	w.report(ctx, err)
}

// resume makes the remaining attempts, until the Client closes.
func (w *withdrawal) resume(ctx context.Context) {
	overdue := hint.With(ctx, func(h *hint.Call) { h.Overdue = true })
	open := within(overdue, w.client.ctx, 0)
	defer open.end()
	err := w.client.repeatRelease(open, w.lease, &w.tries, w.settings)
	if errors.Is(err, context.Canceled) { // which says nothing about the server
		err = w.failure
	}
	w.report(ctx, err)
}

func (w *withdrawal) report(ctx context.Context, err error) {
	if err != nil && !errors.Is(err, ErrLost) {
		w.client.warnings.warn(ctx, w.settings.logger, "could not withdraw a failed acquire; any lock it was granted will expire",
			slog.String("key", w.lease.Key), slog.Any("error", err))
	}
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
