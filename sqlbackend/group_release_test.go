package sqlbackend_test

import (
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/backend"
)

// A Client that shuts down abandons its renewals, and releases the leases that it had before.
func (d database) testGroupReleasesRenewedLeases(t *testing.T) {
	b := open(t, d.url+"&table=renewed", locker.Config{})
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "b"), acquire(t, b, "c")}
	for _, result := range b.ExtendBatch(t.Context(), leases[:2]) {
		check(t, result.Err)
	}
	succeed(t, releaseInGroup(t, b, leases...)...)
	wantFree(t, b, "a", "b", "c")
	if n := d.count(t, "(SELECT DISTINCT written_us FROM renewed WHERE lock_key IN ('a', 'b', 'c')) times"); n != 1 {
		t.Errorf("the releases took %d statements, want 1", n)
	}
}

func (d database) testGroupSparesOtherLeases(t *testing.T) {
	ctx, url := t.Context(), d.url+"&table=spared"
	b, other := open(t, url, locker.Config{}), open(t, url, locker.Config{})
	b.ActBusy()
	for name, succeedTo := range map[string]func(locker.Lease) (locker.Lease, error){
		"handed-over": func(old locker.Lease) (locker.Lease, error) { return other.Transfer(ctx, old, request(old.Key)) },
		"revoked": func(old locker.Lease) (locker.Lease, error) {
			old.State = backend.Revocation{}
			return other.Transfer(ctx, old, request(old.Key))
		},
		"granted-again": func(old locker.Lease) (locker.Lease, error) {
			if err := other.Break(ctx, locker.Holding{Key: old.Key, Token: old.Token}); err != nil {
				return old, err
			}
			return other.Acquire(ctx, request(old.Key))
		},
	} {
		t.Run(name, func(t *testing.T) {
			old := acquire(t, b, name)
			successor, err := succeedTo(old)
			check(t, err)
			wantFailure(t, releaseInGroup(t, b, old)[0], locker.ErrLost)
			wantHeld(t, other, successor)
		})
	}
	// The group must miss this row. Release then withdraws the request, as after any loss.
	t.Run("same-request", func(t *testing.T) {
		old := acquire(t, b, "repeated")
		check(t, other.Break(ctx, locker.Holding{Key: old.Key, Token: old.Token}))
		_, err := other.Acquire(ctx, locker.Request{Key: old.Key, ID: old.ID, TTL: old.TTL})
		check(t, err)
		wantFailure(t, releaseInGroup(t, b, old)[0], locker.ErrLost)
	})
	t.Run("expired", func(t *testing.T) {
		old := acquire(t, b, "expired")
		shortened := old
		shortened.TTL = 10 * time.Millisecond
		_, err := b.Extend(ctx, shortened)
		check(t, err)
		time.Sleep(2 * shortened.TTL)
		wantFailure(t, releaseInGroup(t, b, old)[0], locker.ErrLost)
	})
	t.Run("not-the-holder", func(t *testing.T) {
		held := acquire(t, b, "put")
		_, err := b.Store().Put(ctx, held.Key, "outdated", casbackend.Record{ID: held.ID, Token: held.Token})
		if !errors.Is(err, casbackend.ErrConflict) {
			t.Errorf("got %v, want %v", err, casbackend.ErrConflict)
		}
	})
}
