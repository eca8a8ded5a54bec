package locker

import (
	"context"
	"crypto/rand"
	"errors"
	"sync"
	"sync/atomic"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/ticket"
)

// Client acquires locks from a [Locker], renews them, and cancels their contexts when they are lost.
// It is safe for concurrent use. A program needs one Client for each lock server.
//
// Its methods and options copy the strings that they are passed. A caller may thus reuse a key's memory once
// the call has returned, as some web frameworks do.
type Client struct {
	locker   Locker
	owned    bool      // Open created the Locker, so Close closes it
	defaults *settings // the options of New or Open
	clock    clock.Clock
	pingKey  string // see acquirePingKey

	// These order and combine the calls, so that the server sees few requests for each key.
	queue      queue      // goroutines that want the same key
	leaders    queue      // calls of Lead for the same key
	semaphores semaphores // goroutines that wait for a permit of the same key
	scans      scans      // inspections shared by calls that try for a permit once
	misses     misses     // the slots that those calls found held

	renewer   *renewer   // renews the held locks
	cleanups  cleanups   // releases and withdrawals in the background
	unsettled unsettled  // tickets that this Client may have used
	outage    lastOutage // explains a wait that ends without a reply
	downtime  downtime   // decides how patient Extend is

	ctx     context.Context         // done once the Client accepts no more calls
	cancel  context.CancelCauseFunc // of ctx; Shutdown and Close call it, under mu, with ErrClosed
	closing context.Context         // done once Close has begun
	halt    context.CancelFunc      // of closing
	closed  atomic.Bool             // Close has been called
	done    chan struct{}           // closed when Close has finished

	attaching     context.Context    // done once Close has begun or Shutdown has timed out
	stopAttaching context.CancelFunc // of attaching; called under mu

	lockCount atomic.Int64 // len(locks), so that renewals need not wait for mu

	mu      sync.Mutex
	locks   map[*Lock]struct{} // locks that are held or not yet cleaned up
	work    sync.WaitGroup     // what Close waits for: calls, locks and cleanups
	doCalls sync.WaitGroup     // what only Shutdown waits for: Do, DoAll and Lead, with compensation
}

// New returns a Client that uses l. The options become the defaults for its calls. Closing the
// Client does not close l.
//
// If l wraps a backend, the Client may lose some of that backend's features; see [Wrapping a backend].
//
// [Wrapping a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md#wrapping-a-backend
func New(l Locker, opts ...Option) (*Client, error) {
	if l == nil {
		return nil, &Error{Op: "open", Err: errors.New("the Locker is nil")}
	}
	defaults := defaultSettings()
	s, err := with(&defaults, opts)
	if err != nil {
		return nil, &Error{Op: "open", Err: err}
	}
	c := &Client{
		locker:   l,
		defaults: s,
		clock:    clock.System(),
		locks:    make(map[*Lock]struct{}),
		done:     make(chan struct{}),
		pingKey:  pingPrefix + rand.Text(),
	}
	// Tests supply a clock to simulate a suspend. Its type is internal to this module.
	if own, ok := As[interface{ Clock() clock.Clock }](l); ok {
		c.clock = own.Clock()
	}
	c.scans.next = make(map[string]*scan)
	c.misses.byKey = make(map[string]*slotMisses)
	c.unsettled.byTicket = make(map[ticket.Fields]unsettledRequest)
	c.semaphores.all = make(map[semaphoreID]*semaphore)
	c.renewer = newRenewer(c)
	c.cleanups = cleanups{work: &c.work, queues: make(map[cleanupClass]*cleanupQueue)}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.closing, c.halt = context.WithCancel(context.Background())
	c.attaching, c.stopAttaching = context.WithCancel(context.Background())
	c.logLostBatches()
	return c, nil
}

// Locker returns the Client's backend. Pass it to [As] to find optional interfaces.
func (c *Client) Locker() Locker { return c.locker }

// begin adds a call to group, unless the Client is closed or shutting down.
func (c *Client) begin(group *sync.WaitGroup) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ctx.Err() != nil {
		return ErrClosed
	}
	group.Add(1)
	return nil
}

// keep registers a granted lock, so that Close releases it.
func (c *Client) keep(l *Lock) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	open := c.ctx
	if l.attached { // its ticket is used up, so the work must run even during Shutdown
		open = c.attaching
	}
	if open.Err() != nil {
		return ErrClosed
	}
	c.locks[l] = struct{}{}
	c.lockCount.Store(int64(len(c.locks)))
	c.work.Add(1)
	return nil
}

// findLock returns the registered lock with a key and token, or nil.
func (c *Client) findLock(key string, token uint64) *Lock {
	c.mu.Lock()
	defer c.mu.Unlock()
	for l := range c.locks {
		if l.Token() == token && l.Key() == key {
			return l
		}
	}
	return nil
}

// drop unregisters a lock that needs no further cleanup.
func (c *Client) drop(l *Lock) {
	c.mu.Lock()
	delete(c.locks, l)
	c.lockCount.Store(int64(len(c.locks)))
	c.mu.Unlock()
	c.work.Done()
}

// backend returns the backend's name, for errors and events.
func (c *Client) backend() string { return c.locker.Capabilities().Backend }
