package checks

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// hidesOutages ignores errors during a wait, and finally reports that the key is held.
func hidesOutages(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if err == nil || req.NoWait {
			return lease, err
		}
		<-ctx.Done()
		return lease, errors.Join(ctx.Err(), locker.ErrHeld)
	}
}

func TestHiddenOutageIsReported(t *testing.T) {
	servertest.Long(t)
	for want, l := range map[Outcome]faultyLocker{Passed: {}, Skipped: {client: always(hidesOutages)}} {
		t.Run(want.String(), func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := newTestSuite(t, l.harness(t)).run(t.Context(), checksNamed(t, "wait-ends-in-outage")[0])
				summary := Summarize([]Result{r})
				if r.Outcome != want || strings.Contains(summary, "ErrUnavailable") != (want == Skipped) {
					t.Errorf("want %v, got %v\n%s", want, r, summary)
				}
			})
		})
	}
}
