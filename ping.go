package locker

import (
	"context"
	"crypto/rand"
	"errors"
)

// Ping reports whether the Client can acquire locks, for use in a readiness probe. It acquires and
// releases a new key that starts with "locker-ping/", so it also fails on a server that is read-only
// or full. It does not retry, and the [Observer] does not see it.
func (c *Client) Ping(ctx context.Context) error {
	d := c.defaults
	s := &settings{ttl: d.ttl, noWait: true, holder: d.holder, releaseTimeout: d.releaseTimeout, logger: d.logger}
	l, err := c.acquire(ctx, "locker-ping/"+rand.Text(), s)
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
