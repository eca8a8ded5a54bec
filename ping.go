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

// Ping reports whether the Client can acquire locks, for use in a readiness probe. It acquires and
// releases one of a few keys that start with "locker-ping/", so it also fails on a server that is
// read-only or full. It does not retry a failure, and the [Observer] does not see it.
func (c *Client) Ping(ctx context.Context) error {
	l, err := c.acquirePingKey(ctx)
	if err == nil {
		released := make(chan error, 1)
		go func() { released <- l.Release(ctx) }() // Release does not return when ctx is done
		select {
		case err = <-released:
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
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

// acquirePingKey takes a shared key that no other Ping holds. An outage can leave all of them held
// until they expire, so the last resort is a key of this Client's own.
func (c *Client) acquirePingKey(ctx context.Context) (*Lock, error) {
	d := c.defaults
	s := settings{ttl: min(d.ttl, defaultTTL), holder: d.holder, releaseTimeout: d.releaseTimeout, logger: d.logger}
	try := s
	try.noWait = true
	for _, i := range rand.Perm(pingKeys)[:3] {
		if l, err := c.acquire(ctx, OpAcquire, pingPrefix+strconv.Itoa(i), &try); !errors.Is(err, ErrHeld) {
			return l, err
		}
	}
	return c.acquire(ctx, OpAcquire, c.pingKey, &s)
}
