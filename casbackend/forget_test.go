package casbackend

import (
	"errors"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestForget(t *testing.T) {
	servertest.Long(t)
	runCoarse(t, func(f fixture) {
		lease := f.acquire(f.b, "k")
		f.want(f.rival.Forget(f.Context(), "k"), locker.ErrHeld)
		f.want(f.b.Release(f.Context(), lease), nil)
		f.rival.postNotice(f.Context(), "k", lease.Token)
		for _, key := range []string{"k", "unused", ""} {
			f.want(f.rival.Forget(f.Context(), key), nil)
		}
		if left := f.store.all(); len(left) > 0 {
			f.Errorf("records are left: %v", left)
		}
		if next := f.acquire(f.b, "k"); next.Token <= lease.Token {
			f.Errorf("token %d after %d", next.Token, lease.Token)
		}
	})
	run(t, func(f fixture) { f.want(f.b.Forget(f.Context(), "k"), errors.ErrUnsupported) })
}
