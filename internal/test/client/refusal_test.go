package client_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

var definitelyRefused = answers(backend.Refused(locker.ErrUnavailable))

// refusing makes a Locker a Refuser.
type refusing struct{ unwrapping }

func (r *refusing) RefusesFor(l locker.Locker) bool { return l == r }

func TestRefusedAcquireIsNotWithdrawn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSpy(t)
		s.on("acquire", always(definitelyRefused))
		_, err := newClient(t, &refusing{unwrapping{s}}).Acquire(t.Context(), "k", locker.WithWait(time.Second))
		isOutage(t, err)
		synctest.Wait()
		equal(t, "withdrawals", len(s.seen("release")), 0)
	})
}

func TestGrantIsWithdrawnIfItsConfirmationIsRefused(t *testing.T) {
	bubble(t, func(t *testing.T) {
		n := &napping{spy: newSpy(t)}
		n.on("acquire", first(n.nap))
		n.on("extend", first(definitelyRefused))
		_, err := newClient(t, &refusing{unwrapping{n}}).Acquire(t.Context(), "k")
		isOutage(t, err)
		synctest.Wait()
		equal(t, "locks left", len(n.store.Holdings()), 0)
	})
}

// retrying is a wrapper that repeats a failed Acquire, and returns the last error.
type retrying struct{ unwrapping }

func (r retrying) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if lease, err := r.Locker.Acquire(ctx, req); err == nil {
		return lease, nil
	}
	return r.Locker.Acquire(ctx, req)
}

// inheriting is the same, but also has the RefusesFor of its backend.
type inheriting struct {
	retrying
	locker.Refuser
}

func TestRefusalBehindAWrapperIsWithdrawn(t *testing.T) {
	for name, wrap := range map[string]func(*refusing) locker.Locker{
		"with Unwrap": func(r *refusing) locker.Locker { return retrying{unwrapping{r}} },
		"embedded":    func(r *refusing) locker.Locker { return inheriting{retrying{unwrapping{r}}, r} },
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSpy(t)
				s.on("acquire", first(reset, definitelyRefused))
				_, err := newClient(t, wrap(&refusing{unwrapping{s}})).Acquire(t.Context(), "k")
				matches(t, err, locker.ErrRefused)
				synctest.Wait()
				equal(t, "locks left", len(s.store.Holdings()), 0)
			})
		})
	}
}
