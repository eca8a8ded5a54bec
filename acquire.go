package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/pace"
)

// Acquire waits for the lock and renews it until [Lock.Release]. Most programs should use [Client.Do].
//
// The context, [WithWait] and [WithNoWait] limit the wait but not the lock, which keeps only the
// context's values. An error matches [ErrHeld] if the key was found held, [ErrUnavailable] if the
// server could not be reached, and [ErrClosed] if the Client was closed. If the wait ran out, it also
// matches the context's error or context.DeadlineExceeded. A failed request is withdrawn from the
// server in the background.
//
// Locks are not reentrant. Acquire fails at once if ctx is the context of a lock on the same key, or
// only adds values to it. With any other context it waits until that lock is released.
func (c *Client) Acquire(ctx context.Context, key string, opts ...Option) (*Lock, error) {
	s, err := with(c.defaults, opts)
	if err != nil {
		return nil, &Error{Op: "acquire", Key: key, Err: err}
	}
	return c.acquire(ctx, OpAcquire, key, s)
}

func (c *Client) acquire(ctx context.Context, op Operation, key string, s *settings) (*Lock, error) {
	if err := c.admit(ctx, key, s); err != nil {
		return nil, &Error{Op: "acquire", Key: key, Err: err}
	}
	defer c.work.Done()
	start := time.Now()
	l, err := c.await(ctx, key, s)
	if err != nil {
		c.observe(ctx, s, Event{Kind: EventAcquire, Op: op, Key: key, Duration: time.Since(start), Err: err})
		return nil, err
	}
	l.publish(op, time.Since(start))
	return l, nil
}

var errNested = errors.New("the caller already holds this lock, and locks are not reentrant")

// admit refuses a call that cannot succeed, and otherwise adds it to c.work.
func (c *Client) admit(ctx context.Context, key string, s *settings) error {
	if err := s.validateKey(key); err != nil {
		return err
	}
	if err := ctx.Err(); err != nil {
		return err
	}
	if s.shared && !c.locker.Capabilities().Shared {
		return fmt.Errorf("%w: the %s backend has no shared locks", errors.ErrUnsupported, c.backend())
	}
	if s.shared || !s.noWait && s.permits <= 1 {
		if outer := c.enclosing(ctx, key); outer != nil {
			return fmt.Errorf("%w: %w", errNested, outer.heldError())
		}
	}
	return c.begin(&c.work)
}

func (s *settings) request(key, id string) Request {
	return Request{Key: key, ID: id, TTL: s.ttl, NoWait: s.noWait, NoExtend: s.noHeartbeat, Shared: s.shared, Holder: s.holder}
}

func (s *settings) validateKey(key string) error {
	if err := s.request(key, "id").Validate(); err != nil {
		return err
	}
	if longest := slotKey(key, s.permits-1); len(longest) > MaxKeyLength {
		return fmt.Errorf("the key has %d bytes with its slot suffix: the limit is %d", len(longest), MaxKeyLength)
	}
	return nil
}

// await makes one attempt, or repeats it during an outage if the caller has set a wait.
func (c *Client) await(ctx context.Context, key string, s *settings) (l *Lock, err error) {
	wait := within(ctx, c.ctx, s.wait)
	defer wait.end()
	for failures := 0; ; failures++ {
		switch {
		case s.permits <= 1:
			l, err = c.attempt(ctx, wait, key, 0, s)
		case s.noWait:
			l, err = c.tryPermit(ctx, wait, key, s)
		default:
			l, err = c.awaitPermit(ctx, wait, key, s)
		}
		if err == nil {
			return l, nil
		}
		if s.wait == 0 || s.noWait || !errors.Is(err, ErrUnavailable) || !pause(wait, failures) {
			return nil, c.waitError(wait, key, err)
		}
	}
}

// attempt waits for a slot's turn in this process and then at the server, until wait is done.
// A plain lock is slot 0. The lock keeps the values of ctx.
func (c *Client) attempt(ctx, wait context.Context, name string, slot int, s *settings) (*Lock, error) {
	key := slotKey(name, slot)
	id, err := uuid.NewV7()
	if err != nil {
		return nil, err
	}
	turn, err := c.takeTurn(wait, key, s)
	if err != nil {
		return nil, err
	}
	req := s.request(key, id.String())
	l := newLock(ctx, c, s, req, turn)
	l.key, l.slot = name, slot
	req.Lost = l.lostByBackend
	start := time.Now()
	granted, err := c.obtain(wait, l, req)
	if err == nil {
		c.outage.record(nil)
		return l, nil
	}

	hung := time.Since(start) > pace.Silence && !errors.Is(err, ErrHeld)
	if hung && errors.Is(err, context.DeadlineExceeded) {
		err = unavailable(err) // a wait that had a reply would match ErrHeld
	}
	err = markOutage(err)
	c.outage.record(err)
	switch { // before the withdrawal, which is slow during an outage
	case turn && hung && wait.Err() == nil:
		c.queue.disperse(key)
	case turn:
		c.queue.pass(key)
	}
	refused := errors.Is(err, ErrRefused) && refuses(c.locker) || s.noWait && isPlainlyHeld(err) && wait.Err() == nil
	if granted || !refused {
		class := cleanupClass{shard: c.renewer.shard(Lease{Key: req.Key, ID: req.ID})}
		c.cleanups.add(ctx, class, s.releaseTimeout, func(ctx context.Context) { c.withdraw(ctx, req, s) })
	}
	return nil, err
}

// takeTurn queues behind this Client's other requests for key. If it returns false and no error, the
// caller sends its request without the turn.
func (c *Client) takeTurn(wait context.Context, key string, s *settings) (bool, error) {
	if s.noWait {
		turn, holder := c.queue.try(key, s.shared)
		if holder != nil && holder.Err() != nil { // it expired while the process was stopped
			turn, holder = c.queue.try(key, s.shared)
		}
		if holder != nil {
			return false, holder.heldError()
		}
		return turn, nil
	}
	turn, err := c.queue.take(wait, key, s.shared)
	if err == nil {
		return turn, nil
	}
	switch holder := c.queue.holderOf(key, anyLock); {
	case holder == nil:
		return false, err
	case holder.renewalsFail():
		return false, unavailable(fmt.Errorf("%w: the holder in this process cannot renew the lock", err))
	default:
		return false, fmt.Errorf("%w: %w", err, holder.heldError())
	}
}

// obtain gets a lease for l from the backend. It reports whether one was granted, even if it could
// not be used.
func (c *Client) obtain(wait context.Context, l *Lock, req Request) (granted bool, err error) {
	before := c.clock.Now()
	lease, err := c.locker.Acquire(wait, req)
	if err != nil {
		return false, err
	}
	return true, c.confirm(wait, l, lease, before)
}

// confirm activates l with a lease whose request began at before. It renews the lease first if
// little of it is known to be left.
func (c *Client) confirm(wait context.Context, l *Lock, lease Lease, before clock.Reading) (err error) {
	after := c.clock.Now()
	// Start cannot be used if the machine was suspended during the call, or may have been between
	// Start and the call. And a lease that aged during the wait may leave little before the margin.
	suspect := after.Parted(before) || before.Mono.Sub(lease.Start) > margin(lease.TTL)
	aged := l.settings.margin > 0 && after.Mono.Sub(lease.Start) > (lease.TTL-l.settings.margin)/2
	if suspect || aged {
		before = after
		lease, err = c.locker.Extend(wait, lease)
		after = c.clock.Now()
		switch {
		case errors.Is(err, ErrLost):
			return unavailable(fmt.Errorf("the server did not confirm the grant: %v", err)) //nolint:errorlint // Acquire never returns ErrLost
		case err != nil:
			return err
		case after.Parted(before):
			return errSuspended
		}
	}
	return l.grant(lease, before, after)
}

// isPlainlyHeld reports whether err says only that the key is held. If ErrHeld is wrapped, the request
// may still be pending at the server.
//
//nolint:errorlint // see above
func isPlainlyHeld(err error) bool {
	_, held := err.(*HeldError)
	return held || err == ErrHeld
}

// waitError makes the error of a failed wait match the reason why the wait ended.
func (c *Client) waitError(wait context.Context, key string, err error) error {
	over := wait.Err()
	if errors.Is(over, context.DeadlineExceeded) {
		err = c.outage.explain(err)
	}
	switch {
	case over == nil:
	case context.Cause(wait) == ErrClosed: //nolint:errorlint // the cause that Close sets
		return &Error{Op: "acquire", Key: key, Err: ErrClosed}
	case !errors.Is(err, over):
		err = fmt.Errorf("%w: %w", over, err)
	}
	if _, ok := errors.AsType[*Error](err); ok || errors.Is(err, ErrHeld) && over == nil {
		return err
	}
	return &Error{Op: "acquire", Key: key, Err: err}
}

// withdraw undoes a request whose outcome is unknown.
func (c *Client) withdraw(ctx context.Context, req Request, s *settings) {
	if err := c.release(ctx, Lease{Key: req.Key, ID: req.ID}, s); err != nil && !errors.Is(err, ErrLost) {
		s.logger.WarnContext(ctx, "could not withdraw a failed acquire; any lock it was granted will expire",
			"key", req.Key, "error", err)
	}
}
