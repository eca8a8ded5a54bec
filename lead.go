package locker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"time"
)

// maxLeadErrors is how many failed campaigns at the start show that Lead is misconfigured.
const maxLeadErrors = 3

// Lead elects one leader among all callers with the same key, and runs fn while this caller leads.
// Each term is one lock with its own token, held as by [Client.Do]. When the lock is lost, Lead cancels
// fn's context, waits for fn and the compensation to return, and campaigns again. Within one Client,
// two terms for a key never overlap, even if fn is slow to stop.
//
// Lead retries failed campaigns with backoff, and ignores WithWait, WithNoWait and WithPermits.
// [WithMaxHold] limits each term; pass it [NoLimit] to lift a Client's default. Followers can find
// the leader with [Client.Watch]. Lead returns:
//
//   - fn's result, if fn returns while it still leads. The lock is released. An error resigns too,
//     unless it matches [ErrUnavailable] or [ErrLost], and not [ErrTicketGone]. Lead then campaigns
//     again. To stay a candidate in an outage of fn's own database, wrap ErrUnavailable.
//   - An error matching ctx's error when ctx is done, or ErrClosed after Shutdown or Close.
//   - ErrHeld, at once, if ctx comes from work that holds the key.
//   - An error other than an outage, such as a missing permission, if its first three campaigns all
//     fail with one. Later errors are logged and retried.
func (c *Client) Lead(ctx context.Context, key string, fn func(ctx context.Context, lock *Lock) error, opts ...DoOption) error {
	key = strings.Clone(key)
	s, err := with(c.defaults, opts)
	if err == nil {
		err = c.checkLead(ctx, key, fn, s)
	}
	if err == nil {
		err = c.begin(&c.doCalls)
	}
	if err != nil {
		return &Error{Op: "lead", Key: key, Err: err}
	}
	defer c.doCalls.Done()

	unlimited := *s
	unlimited.wait = 0
	unlimited.noWait = false
	unlimited.permits = 0
	unlimited.campaigns = true
	call := within(ctx, c.ctx, 0)
	defer call.end()
	err = c.campaign(call, key, fn, &unlimited)

	// If ctx or the Client has stopped the campaign, the error must say which.
	stopped := ctx.Err()
	if stopped == nil {
		stopped = context.Cause(c.ctx)
	}
	if stopped == nil || errors.Is(err, stopped) {
		return err
	}
	saysMore := err != nil && err != call.Err() //nolint:errorlint // keeps everything but a bare ctx.Err()
	if saysMore {
		stopped = errors.Join(stopped, err)
	}
	return &Error{Op: "lead", Key: key, Err: stopped}
}

// checkLead returns the reason why a Lead cannot start, or nil.
func (c *Client) checkLead(ctx context.Context, key string, fn func(context.Context, *Lock) error, s *settings) error {
	if err := s.validateKey(key); err != nil {
		return err
	}
	switch {
	case fn == nil:
		return errors.New("the function is nil")
	case s.shared:
		return errors.New("WithShared cannot be combined with Lead: every reader would lead")
	}
	if outer := c.enclosing(ctx, key); outer != nil {
		return fmt.Errorf("%w: %w", errNested, outer.heldError())
	}
	return nil
}

// campaign runs terms until ctx is done, fn resigns, or an error persists.
func (c *Client) campaign(ctx context.Context, key string, fn func(context.Context, *Lock) error, s *settings) error {
	// A lost lock leaves c.queue while fn still runs. This queue keeps the Client's other campaigns
	// out until fn has returned.
	if _, err := c.leaders.take(ctx, key, false); err != nil {
		return err
	}
	defer c.leaders.pass(key)

	configured := false // a campaign has won, or has waited for another leader
	failures := 0       // errors before that, other than outages
	for retries := 0; ; retries++ {
		start := time.Now()
		lock, err := c.acquire(ctx, OpLead, key, s)
		waited := time.Since(start) > s.ttl // a misconfigured call would have failed sooner
		logger := s.logger
		switch {
		case err == nil:
			err = lock.run(ctx, fn)
			if ctx.Err() != nil { // the release may still be running
				return err
			}
			if resigned := !lock.wasLost() && !isPassing(err); resigned {
				return err
			}
			configured = true
			if lost, ok := errors.AsType[*LostError](lock.Err()); ok && lost.Reason == ReasonMaxHold {
				logger = s.detailLogger // the caller has asked for this end
			}
			// Terms that are lost at once keep backing off. A longer one starts afresh.
			lasted := time.Since(lock.acquired) > outageBackoff.Max
			if lasted {
				retries = 0
			}
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, ErrClosed):
			return err
		case waited:
			configured = true
		case !configured && !errors.Is(err, ErrUnavailable):
			failures++
			if failures == maxLeadErrors {
				return err
			}
		}
		c.warnings.warn(ctx, logger, "campaigning again", slog.String("key", key), slog.Any("error", err))
		if !pause(ctx, retries) {
			return ctx.Err()
		}
	}
}

// wasLost reports whether Release, which has returned, found the lock lost. The error of the work
// cannot tell, because it may be about another lock.
func (l *Lock) wasLost() bool {
	lostBeforeRelease := errors.Is(l.Err(), ErrLost)
	goneAtServer := errors.Is(l.answer, ErrLost)
	return lostBeforeRelease || goneAtServer
}

// isPassing reports whether the error of a leader's function comes from an outage or from the loss of another
// lock. A ticket that is gone does not come back.
func isPassing(err error) bool {
	lost := errors.Is(err, ErrLost) && !errors.Is(err, ErrTicketGone)
	return lost || errors.Is(err, ErrUnavailable)
}
