package client_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// transferring is a spy that is also a Transferer.
type transferring struct{ *spy }

func (s transferring) TransfersFor(t locker.Transferer) bool { return t == locker.Transferer(s) }

func (s transferring) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	return s.note(call{op: "transfer", req: to})(ctx, func() (locker.Lease, error) {
		return s.next.(locker.Transferer).Transfer(context.WithoutCancel(ctx), from, to)
	})
}

func setupTransfers(t *testing.T) (*spy, *locker.Client) {
	t.Helper()
	s := newSpy(t)
	return s, newClient(t, transferring{s})
}

func detach(t *testing.T, l *locker.Lock, d time.Duration) locker.Ticket {
	t.Helper()
	ticket, err := l.Detach(l.Context(), d)
	if err != nil {
		t.Fatal("Detach:", err)
	}
	return ticket
}

func attach(t *testing.T, c *locker.Client, ticket locker.Ticket, opts ...locker.Option) *locker.Lock {
	t.Helper()
	l, err := c.Attach(t.Context(), ticket, opts...)
	if err != nil {
		t.Fatal("Attach:", err)
	}
	return l
}

func TestHandover(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, sender := setupTransfers(t)
		sent := acquire(t, sender)
		var waiterGotIt atomic.Bool
		waiter := background(func() error {
			return s.rival().Do(t.Context(), "k", func(context.Context, *locker.Lock) error { waiterGotIt.Store(true); return nil })
		})
		s.on("transfer", first(func(ctx context.Context, send func() (locker.Lease, error)) (locker.Lease, error) {
			matches(t, context.Cause(sent.Context()), locker.ErrReleased)
			return send()
		}))
		ticket := detach(t, sent, time.Hour)
		matches(t, sent.Release(t.Context()), nil)
		_, err := sent.Detach(t.Context(), time.Hour)
		matches(t, err, locker.ErrReleased)
		matches(t, sender.Shutdown(t.Context()), nil)
		equal(t, "time", s.now(), 0)

		s.at(59 * time.Minute)
		equal(t, "requests of the sender", len(s.seen("extend"))+len(s.seen("release")), 0)
		receiver := s.rival()
		received := attach(t, receiver, ticket, locker.WithHolder("worker"))
		equal(t, "token", received.Token(), sent.Token())
		s.at(2 * time.Hour)
		matches(t, received.Err(), nil)
		equal(t, "label", s.store.Holdings()[0].Holder, "worker")
		_, err = receiver.Attach(t.Context(), ticket)
		matches(t, err, locker.ErrLost)
		equal(t, "the waiter got the key", waiterGotIt.Load(), false)
		matches(t, received.Release(t.Context()), nil)
		matches(t, <-waiter, nil)
	})
}

func TestDetachUnderDoPassesTheTurn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		var ticket locker.Ticket
		var served func() []int
		matches(t, c.Do(t.Context(), "k", func(ctx context.Context, l *locker.Lock) (err error) {
			served = line(t, c, 3, nil)
			ticket, err = l.Detach(ctx, time.Minute)
			return err
		}), nil)
		synctest.Wait()
		equal(t, "waiters at the server", s.store.Holdings()[0].Waiters, 1)
		matches(t, c.DoAttached(t.Context(), ticket, noWork), nil)
		equal(t, "order", served(), []int{0, 1, 2})
	})
}

func TestTicketEnds(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		ticket := detach(t, acquire(t, c), time.Minute)
		elsewhere := newClient(t, membackend.New())
		other := detach(t, acquire(t, elsewhere), time.Hour) // the same key and token
		_, err := elsewhere.Attach(t.Context(), ticket)
		matches(t, err, locker.ErrLost)
		attach(t, elsewhere, other)

		s.at(time.Minute)
		_, err = c.Attach(t.Context(), ticket)
		matches(t, err, locker.ErrLost)
		ticket = detach(t, acquire(t, c, locker.WithNoWait()), time.Minute)
		matches(t, s.rival().Break(t.Context(), ticket.Key(), ticket.Token()), nil)
		matches(t, c.DoAttached(t.Context(), ticket, noWork), locker.ErrLost)
	})
}

func TestHandoverSurvivesLostReplies(t *testing.T) {
	for name, f := range map[string]fault{"reset": reset, "swallowed": swallowed, "refused": refused} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setupTransfers(t)
				s.on("transfer", first(f, delivered, f))
				l := attach(t, c, detach(t, acquire(t, c), time.Hour))
				s.at(10 * ttl)
				matches(t, l.Release(t.Context()), nil)
			})
		})
	}
}

// A Client's wait is meant for other holders, and may be far shorter than the timeout of a request.
func TestShortWaitDoesNotWasteATicket(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		ticket := detach(t, acquire(t, c), time.Hour)
		s.on("transfer", first(swallowed))
		attach(t, c, ticket, locker.WithWait(10*time.Millisecond))
	})
}

func TestAttachResumesAfterAnOutage(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		ticket := detach(t, acquire(t, c), time.Hour)
		s.on("transfer", always(swallowed))
		_, err := c.Attach(t.Context(), ticket)
		isOutage(t, err)
		_, err = s.rival().Attach(t.Context(), ticket)
		matches(t, err, locker.ErrLost)
		s.on("transfer", always(delivered))
		attach(t, c, ticket)
	})
}

func TestFailedDetachFreesTheKey(t *testing.T) {
	for name, f := range map[string]fault{"applied": swallowed, "not applied": hung} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s, c := setupTransfers(t)
				s.on("transfer", always(f))
				_, err := acquire(t, c, locker.WithTTL(time.Hour)).Detach(t.Context(), time.Hour)
				isOutage(t, err)
				synctest.Wait()
				equal(t, "locks left", len(s.store.Holdings()), 0)
			})
		})
	}
}

func TestRefusedDetachKeepsTheLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setupTransfers(t)
		refuses := func(l *locker.Lock, d time.Duration, want string) error {
			if _, err := l.Detach(t.Context(), d); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error with %q", err, want)
			}
			matches(t, l.Extend(t.Context()), nil)
			return l.Release(t.Context())
		}
		matches(t, errors.Join(
			refuses(acquire(t, c), 0, "too short"),
			refuses(acquire(t, newClient(t, s)), ttl, "unsupported"),
			refuses(acquire(t, newClient(t, tenant{s.store.Locker()})), ttl, "wrapper"),
			refuses(acquire(t, c, locker.WithShared()), ttl, "reader"),
			c.Lead(t.Context(), "k", func(_ context.Context, l *locker.Lock) error { return refuses(l, ttl, "Lead") }),
			c.DoAll(t.Context(), []string{"k"}, func(_ context.Context, all map[string]*locker.Lock) error {
				return refuses(all["k"], ttl, "DoAll")
			}),
			refuses(acquire(t, c, locker.WithMinHold(time.Second)), ttl, "minimum hold"),
		), nil)
		equal(t, "transfers", len(s.seen("transfer")), 0)
	})
}

func TestTicketFormat(t *testing.T) {
	const id = "tAAAAABBBBBCCCCCDDDDDEEEEEFFFFFGGGGG"
	stored := locker.Ticket("locker1:order%2F42+%C3%A9%3A:1795228303652701:" + id)
	equal(t, "key", stored.Key(), "order/42 é:")
	equal(t, "token", (stored + "\n").Token(), 1795228303652701)

	s, c := setupTransfers(t)
	for _, bad := range []locker.Ticket{
		"", stored[:len(stored)-1], stored + "A", "locker2:k:1:" + id, "locker1:k:0:" + id, "locker1:%zz:1:" + id,
		"locker1::1:" + id, "locker1:k:1:a" + locker.Ticket(id[1:]),
	} {
		if _, err := c.Attach(t.Context(), bad); err == nil || errors.Is(err, locker.ErrLost) {
			t.Errorf("Attach(%q) = %v, want an error about the ticket", bad, err)
		}
	}
	_, err := c.Attach(t.Context(), stored, locker.WithShared())
	equal(t, "a reader is refused", err != nil, true)
	equal(t, "transfers", len(s.seen("transfer")), 0)
}
