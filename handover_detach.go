package locker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/ticket"
)

// Detach hands the lock to another process. It ends the lock in this one, keeps the key for d, and
// returns the ticket for [Client.Attach]. The key is never free in between, and waiters keep their
// places. The token stays the same, so fencing does not tell the two holders apart: finish your writes
// first.
//
// Detach is otherwise like [Lock.Release]. It first cancels the lock's context with ErrReleased, and
// uses only the values of ctx. The Client forgets the lock, and a later Release does nothing. The
// error matches [ErrLost] if the lock was lost. If the server does not reply, there is no ticket, and
// the key is released in the background once it does. If the Client is closed by then, the key can
// stay locked for d.
//
// These errors leave the lock as it is: d is not a valid TTL, or the error matches
// [errors.ErrUnsupported]. That is the case if the backend is not a [Transferer], and for a reader, a
// lock with a minimum hold, and the locks of [Client.DoAll] and [Client.Lead].
func (l *Lock) Detach(ctx context.Context, d time.Duration) (Ticket, error) {
	to := ticketRequest(l.Key(), ticket.ID(l.lease.ID).NextDetached(), l.Holder(), d)
	if err := cmp.Or(l.checkDetachable(), to.Validate()); err != nil {
		return "", &Error{Op: "detach", Key: l.Key(), Backend: l.client.backend(), Err: err}
	}
	endedHere := false
	err := l.endOnce(context.Background(), nil, func() error {
		endedHere = true
		return l.leaveTo(ctx, to)
	})
	switch {
	case err != nil:
		return "", err
	case !endedHere: // an earlier Release or Detach succeeded
		return "", &Error{Op: "detach", Key: l.Key(), Err: fmt.Errorf("%w: %w", ErrReleased, ErrLost)}
	}
	return Ticket(ticket.Fields{Key: to.Key, Token: l.Token(), ID: ticket.ID(to.ID)}.String()), nil
}

// ticketRequest returns the request for the lease that keeps a detached lock for d.
func ticketRequest(key string, id ticket.ID, label string, d time.Duration) Request {
	return Request{Key: key, ID: string(id), TTL: d, Holder: label, NoWait: true, NoExtend: true}
}

func (l *Lock) checkDetachable() error {
	var reason string
	switch {
	case l.client.transferer() == nil:
		return errNoTransfers
	case l.Shared():
		reason = "a reader cannot be handed over; let the other process take its own"
	case l.settings.minHold > 0:
		reason = "a minimum hold cannot be handed over"
	case l.op == OpDoAll, l.op == OpLead:
		reason = "a lock of DoAll or Lead cannot be handed over; use Do or Acquire"
	default:
		return nil
	}
	return fmt.Errorf("%w: %s", errors.ErrUnsupported, reason)
}

var errNoTransfers = fmt.Errorf("%w: the backend, or a wrapper around it, cannot hand locks over", errors.ErrUnsupported)

// leaveTo gives the lease of a lock in stateReleasing to the request of a ticket.
func (l *Lock) leaveTo(ctx context.Context, to Request) error {
	_, err := l.transferTo(ctx, to, 0)
	if err == nil {
		l.forget()
		return nil
	}
	l.withdrawTicket(ctx, to) // it may hold the key, and nobody will use it
	return l.failDetach(err)
}

// transferTo stops the renewals of a lock in stateReleasing, and transfers its lease. It retries an
// outage for at least wait, and returns how often it has called Transfer.
func (l *Lock) transferTo(ctx context.Context, to Request, wait time.Duration) (calls int, err error) {
	tries := l.settings.newAttempts(wait, time.Until(l.Deadline()))
	ctx, cancel := context.WithDeadline(context.WithoutCancel(ctx), tries.deadline)
	defer cancel()
	if err := l.stopRenewals(tries.deadline); err != nil {
		return 0, err
	}
	err = repeatTransfer(ctx, tries, func(ctx context.Context) error {
		calls++
		_, err := l.client.transferer().Transfer(ctx, l.lease, to)
		return err
	})
	return calls, err
}

// withdrawTicket undoes the request of a failed Detach, in the background. Its lease can last for days,
// so unlike other withdrawals it outlasts an outage, unless the Client closes.
func (l *Lock) withdrawTicket(ctx context.Context, to Request) {
	c, s := l.client, l.settings
	expires := time.Now().Add(to.TTL)
	l.mu.Lock()
	class := cleanupClass{shard: l.shard}
	l.mu.Unlock()
	var withdraw func(context.Context)
	withdraw = func(ctx context.Context) {
		err := c.releaseLease(ctx, Lease{Key: to.Key, ID: to.ID}, s)
		switch {
		case isFinalResult(err):
		case errors.Is(markSilence(err), ErrUnavailable) && c.ctx.Err() == nil && time.Now().Before(expires):
			c.cleanups.add(l.ctx, class, max(s.releaseTimeout, s.stallTimeout), withdraw) // the server may be slow
		default:
			s.logger.WarnContext(ctx, "could not withdraw a failed detach; the key may stay locked",
				"key", to.Key, "token", l.Token(), "for", to.TTL, "error", err)
		}
	}
	c.cleanups.add(ctx, class, s.releaseTimeout, withdraw)
}

// failDetach cleans up a lock whose transfer has failed with err, and returns the caller's error.
func (l *Lock) failDetach(err error) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.startCleanup()
	if errors.Is(err, ErrLost) {
		return &LostError{Key: l.Key(), Token: l.Token(), Reason: ReasonTaken}
	}
	return wrapTransferError("detach", l.Key(), err)
}
