package locker

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
)

// All clients share pingKeys keys for Ping. A server may keep a record of each key that was ever
// locked, so a new key for each call would fill it up.
const (
	pingPrefix = "locker-ping/"
	pingKeys   = 16
)

// pingTries is how many of those keys a Ping tries. Pings are brief, so it seldom needs a second.
const pingTries = 3

// Ping reports whether the Client can acquire locks, for use in a readiness probe. It acquires and
// releases one of a few keys that start with "locker-ping/", so it also fails on a server that is
// read-only or full. It does not retry a failure, and the [Observer] does not see it.
func (c *Client) Ping(ctx context.Context) error {
	err := c.acquireAndRelease(ctx)
	if err == nil {
		return nil
	}
	if outer, ok := err.(*Error); ok { //nolint:errorlint // replaces only the outermost operation
		err = outer.Err
	}
	if errors.Is(err, context.DeadlineExceeded) {
		err = unavailable(err)
	}
	return &Error{Op: "ping", Backend: c.backend(), Err: markOutage(err)}
}

// acquireAndRelease sends the requests of a Ping.
func (c *Client) acquireAndRelease(ctx context.Context) error {
	l, err := c.acquirePingKey(ctx)
	if err != nil {
		return err
	}
	released := make(chan error, 1)
	go func() { released <- l.Release(ctx) }() // Release does not return when ctx is done
	select {
	case err := <-released:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// acquirePingKey takes one of the common keys that no other Ping holds. An outage can leave all of
// them held until they expire, so the last resort is a key of this Client's own.
func (c *Client) acquirePingKey(ctx context.Context) (*Lock, error) {
	// The Client's other defaults, such as a minimum hold or an observer, are not meant for a Ping.
	plain := settings{
		ttl:            min(c.defaults.ttl, defaultTTL),
		holder:         c.defaults.holder,
		releaseTimeout: c.defaults.releaseTimeout,
		logger:         c.defaults.logger,
	}
	once := plain
	once.noWait = true
	for _, i := range rand.Perm(pingKeys)[:pingTries] {
		l, err := c.acquire(ctx, OpAcquire, pingPrefix+strconv.Itoa(i), &once)
		if !errors.Is(err, ErrHeld) {
			return l, err
		}
	}
	return c.acquire(ctx, OpAcquire, c.pingKey, &plain)
}
