package checks

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/membackend"
)

func TestServerSideRaceIsCaughtWithPollingWaiters(t *testing.T) {
	for _, op := range []string{"Extend", "Release"} {
		t.Run(op, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				h := faultyLocker{
					server: inTwoSteps(op == "Extend"),
					client: polls(func(int) time.Duration { return 250 * time.Millisecond }),
				}.harness(t)
				newTestSuite(t, h).runChecks(t.Context(), checksNamed(t, "interleaved-at-expiry"), func(r Result) {
					if r.Outcome != Failed || !strings.Contains(r.Seen, "two holders") {
						t.Errorf("want two holders, got %v", r)
					}
				})
			})
		})
	}
}

func TestInterleavingWithoutTheNetworkIsNotAPass(t *testing.T) {
	t.Parallel()
	store := membackend.NewStore()
	h := memory()
	h.Open = func(context.Context, *Network) (locker.Locker, error) { return store.Locker(), nil }
	checks := checksNamed(t, "interleaved-release", "extend-is-honored")
	newTestSuite(t, h).runChecks(t.Context(), checks, func(r Result) {
		if r.Outcome != Skipped || !strings.Contains(r.Seen, "not exercised") {
			t.Errorf("want a skip, got %v", r)
		}
	})
}
