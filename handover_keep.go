package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/ticket"
)

// WithKeepTicket lets [Client.DoAttached] be retried with the same ticket. If the work returns an error
// or panics while the lock is valid, the lock is not released. It is detached again for d, under the
// label that it had before, and waits for another call with this option. Other methods ignore it.
//
// Detaching retries an outage for 15 seconds, or as long as [WithWait] allows, but not beyond the
// lock's deadline. If it fails, that is logged, and the ticket may be gone. The backend must be an
// [Inspector] that reports IDs.
func WithKeepTicket(d time.Duration) DoOption {
	return doOption(func(s *settings) error {
		if d < MinTTL || d > MaxTTL {
			return fmt.Errorf("WithKeepTicket(%v): the limit is %v to %v", d, MinTTL, MaxTTL)
		}
		s.keepTicket = d
		return nil
	})
}

// findKept returns the ID and the label under which t's lock is detached now. A request ID is never
// used twice, so a ticket that was kept no longer contains it. If the lock is not detached, findKept
// returns the ticket's own ID, and leaves the verdict to Transfer.
func (c *Client) findKept(ctx context.Context, t ticket.Fields, s *settings) (id ticket.ID, label string, _ error) {
	h, err := c.inspectServer(ctx, t.Key)
	switch {
	case err != nil:
		return "", "", err
	case h.Token == t.Token && h.ID == "":
		return "", "", fmt.Errorf("%w: WithKeepTicket needs a backend that reports the holder's ID", errors.ErrUnsupported)
	case t.ID.SameTicket(ticket.ID(h.ID)):
		return ticket.ID(h.ID), h.Holder, nil
	}
	return t.ID, s.holder, nil
}

// keepTicket gives the lease of a lock in stateReleasing back to its ticket.
func (l *Lock) keepTicket(ctx context.Context) error {
	validFor := time.Until(l.Deadline())
	wait := max(l.settings.wait, l.settings.stallTimeout)
	calls, err := l.transferTo(ctx, *l.keepAs, min(wait, validFor))
	// After a lost reply, the ticket's next user may already have the lock.
	mayBeAttached := calls > 1 && errors.Is(err, ErrLost)
	if err == nil || mayBeAttached {
		l.forget()
		return nil
	}
	return l.failDetach(err) // without a withdrawal: if the request takes effect, the ticket is good
}
