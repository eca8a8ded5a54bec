package locker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/locker/locker/internal/ticket"
)

// A Ticket stands for a lock that [Lock.Detach] has left on the server, and [Client.Attach] exchanges
// it for that lock once. It is one word of ASCII, which fits a message, JSON or an environment
// variable. It contains the key but no credentials, and later releases will accept it.
type Ticket string

// Key returns the lock's key, or "" if the ticket is malformed.
func (t Ticket) Key() string {
	fields, _ := ticket.Parse(string(t))
	return fields.Key
}

// Token returns the lock's fencing token, or 0 if the ticket is malformed. Pass it and the key to
// [Client.Break] to end the lock without attaching.
func (t Ticket) Token() uint64 {
	fields, _ := ticket.Parse(string(t))
	return fields.Token
}

// Detach hands the lock to another process. It ends the lock in this one, keeps the key for d, and
// returns the ticket for [Client.Attach]. The key is never free in between, and waiters keep their
// places. The token stays the same, so fencing does not tell the two holders apart: finish your writes
// first.
//
// Detach is otherwise like [Lock.Release]. It first cancels the lock's context with ErrReleased, and
// uses only the values of ctx. The Client forgets the lock, and a later Release does nothing. The
// error matches [ErrLost] if the lock was lost. If the server does not reply, there is no ticket, and
// the key is released in the background or expires after d.
//
// These errors leave the lock as it is: d is not a valid TTL, or the error matches
// [errors.ErrUnsupported]. That is the case if the backend is not a [Transferer], and for a reader, a
// lock with a minimum hold, and the locks of [Client.DoAll] and [Client.Lead].
func (l *Lock) Detach(ctx context.Context, d time.Duration) (Ticket, error) {
	to := Request{
		Key: l.Key(), ID: string(ticket.ID(l.lease.ID).NextDetached()),
		TTL: d, Holder: l.Holder(), NoWait: true, NoExtend: true,
	}
	if err := cmp.Or(l.checkDetachable(), to.Validate()); err != nil {
		return "", &Error{Op: "detach", Key: l.Key(), Backend: l.client.backend(), Err: err}
	}
	endedHere := false
	err := l.endOnce(nil, func() error {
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
	c, s := l.client, l.settings
	bounded, cancel := context.WithTimeout(context.WithoutCancel(ctx), s.releaseTimeout)
	defer cancel()
	err := l.stopRenewals(bounded)
	if err == nil {
		_, err = c.transfer(bounded, l.lease, to, s)
	}
	if err == nil {
		l.forget()
		return nil
	}

	// Either request may hold the key, and nobody will use it.
	l.mu.Lock()
	defer l.mu.Unlock()
	c.withdraw(ctx, to, l.shard, s)
	l.startCleanup()
	if errors.Is(err, ErrLost) {
		return &LostError{Key: l.Key(), Token: l.Token(), Reason: ReasonTaken}
	}
	return wrapTransferError("detach", l.Key(), err)
}

// Attach takes over the lock that t stands for, and renews it until [Lock.Release]. The lock has the
// same key and token, and the TTL and the label that the options set. Most programs should use
// [Client.DoAttached].
//
// Of several calls with one ticket, in any processes, at most one succeeds. The error matches [ErrLost]
// if the ticket has been used, has expired, was broken, or belongs to another server or prefix. Nothing
// has changed then.
//
// Attach never waits for another holder. It retries an outage for the release timeout, or for as long
// as [WithWait] allows if that is longer. If it then fails, or ctx ends first, the outcome is unknown:
// the ticket may be used up, and the key is then free after one TTL. Until then, the same Client can
// still attach it.
func (c *Client) Attach(ctx context.Context, t Ticket, opts ...Option) (*Lock, error) {
	s, err := with(c.defaults, opts)
	if err != nil {
		return nil, &Error{Op: "attach", Key: t.Key(), Err: err}
	}
	return c.attach(ctx, OpAcquire, t, s)
}

// DoAttached is like [Client.Do], but gets the lock with [Client.Attach].
func (c *Client) DoAttached(ctx context.Context, t Ticket, work func(ctx context.Context, lock *Lock) error, opts ...DoOption) error {
	return c.do(ctx, t.Key(), work, opts, func(s *settings) (*Lock, error) { return c.attach(ctx, OpDo, t, s) })
}

func (c *Client) attach(ctx context.Context, op Operation, t Ticket, s *settings) (*Lock, error) {
	fields, err := ticket.Parse(string(t))
	if err == nil {
		err = cmp.Or(c.checkAttachable(fields.Key, s), ctx.Err())
	}
	if err == nil {
		err = c.begin(&c.work)
	}
	if err != nil {
		return nil, &Error{Op: "attach", Key: fields.Key, Err: err}
	}
	defer c.work.Done()
	start := time.Now()
	l, err := c.takeOver(ctx, fields, s)
	if err != nil {
		c.observe(ctx, s, Event{Kind: EventAcquire, Op: op, Key: fields.Key, Duration: time.Since(start), Err: err})
		return nil, err
	}
	l.publish(op, time.Since(start))
	return l, nil
}

func (c *Client) checkAttachable(key string, s *settings) error {
	_, slot := splitSlotKey(key)
	switch {
	case c.transferer() == nil:
		return errNoTransfers
	case s.shared:
		return errors.New("WithShared cannot be combined with a ticket, which stands for an exclusive lock")
	case s.permits > 1 && slot >= s.permits:
		return fmt.Errorf("the ticket is for slot %d, which is not one of %d permits", slot, s.permits)
	}
	return checkKey(key)
}

var errTicketGone = fmt.Errorf("the ticket has been used, has expired, or belongs to another server or prefix: %w", ErrLost)

// takeOver transfers a ticket's lease to a new Lock.
func (c *Client) takeOver(ctx context.Context, t ticket.Fields, s *settings) (*Lock, error) {
	wait := within(ctx, c.ctx, max(s.wait, s.releaseTimeout)) // giving up sooner would waste the ticket
	defer wait.end()
	req := s.request(t.Key, string(c.unsettled.take(t)))
	turn, _ := c.queue.try(t.Key, false) // without it, a local waiter is already at the server
	l := newLock(ctx, c, s, req, turn)
	l.key = t.Key
	if s.permits > 1 {
		l.key, l.slot = splitSlotKey(t.Key)
	}
	req.Lost = l.lostByBackend

	before := c.clock.Now()
	lease, err := c.transfer(wait, Lease{Key: t.Key, ID: string(t.ID), Token: t.Token}, req, s)
	if err == nil {
		err = l.confirm(wait, lease, before)
	}
	if err == nil {
		return l, nil
	}
	if turn {
		c.queue.pass(t.Key)
	}
	if errors.Is(err, ErrLost) {
		return nil, &Error{Op: "attach", Key: t.Key, Err: errTicketGone}
	}
	// A withdrawal would free the key, although the work that it protects is not finished.
	c.unsettled.put(t, ticket.ID(req.ID), s.ttl)
	if c.ctx.Err() != nil {
		err = ErrClosed
	}
	return nil, wrapTransferError("attach", t.Key, err)
}

func wrapTransferError(op, key string, err error) error {
	if outer, ok := err.(*Error); ok { //nolint:errorlint // replaces only the outermost operation
		return &Error{Op: op, Key: key, Backend: outer.Backend, Err: outer.Err}
	}
	return &Error{Op: op, Key: key, Err: err}
}

// maxTransferErrors is how many errors other than an outage show that a transfer cannot succeed.
const maxTransferErrors = 3

// transfer repeats a Transfer until its outcome is known or ctx is done.
func (c *Client) transfer(ctx context.Context, from Lease, to Request, s *settings) (Lease, error) {
	otherErrors := 0
	for retries := 0; ; retries++ {
		call := within(ctx, nil, s.releaseTimeout/attemptsPerTimeout)
		lease, err := c.transferer().Transfer(call, from, to)
		call.end()
		if isFinalResult(err) {
			return lease, err
		}
		if errors.Is(err, context.DeadlineExceeded) {
			err = unavailable(err)
		}
		err = markOutage(err)
		if !errors.Is(err, ErrUnavailable) {
			otherErrors++
		}
		if otherErrors == maxTransferErrors {
			return Lease{}, err
		}
		if !pause(ctx, retries) {
			return Lease{}, fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

// unsettled remembers the requests of Attach calls that failed with an unknown outcome. The next call
// for the ticket repeats the request, because it may already hold the key.
type unsettled struct {
	mu       sync.Mutex
	byTicket map[ticket.Fields]unsettledRequest // the latest request for each ticket
	sweepAt  int                                // the size at which requests whose lease has expired are dropped
}

type unsettledRequest struct {
	id      ticket.ID // the request's ID
	expires time.Time // when any lease that it was granted has run out
}

// take returns the ID with which to attach t. No other call gets the same one meanwhile.
func (u *unsettled) take(t ticket.Fields) ticket.ID {
	u.mu.Lock()
	defer u.mu.Unlock()
	earlier, ok := u.byTicket[t]
	if !ok {
		return t.ID.NextAttached()
	}
	delete(u.byTicket, t)
	return earlier.id
}

// put remembers a request for ttl. It sweeps each time the map has doubled, which keeps the cost of a
// call constant on average.
func (u *unsettled) put(t ticket.Fields, id ticket.ID, ttl time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := time.Now()
	if len(u.byTicket) >= u.sweepAt {
		maps.DeleteFunc(u.byTicket, func(_ ticket.Fields, r unsettledRequest) bool { return now.After(r.expires) })
		u.sweepAt = 2 * (len(u.byTicket) + 1)
	}
	u.byTicket[t] = unsettledRequest{id, now.Add(ttl)}
}
