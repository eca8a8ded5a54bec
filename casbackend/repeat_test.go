package casbackend

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/faketime"
)

var errBlip = backend.Unavailable(fmt.Errorf("HTTP 503: %w", ErrTransient))

// The failed write takes effect before the error, after the next read, or never.
func TestTransientWriteCostsNoCall(t *testing.T) {
	for name, fail := range map[string]func(f fixture, deliver putFunc){
		"dropped": func(fixture, putFunc) {},
		"applied": func(_ fixture, deliver putFunc) { _, _ = deliver() },
		"delayed": func(f fixture, late putFunc) {
			f.link.nextPut = func(deliver putFunc) (Version, error) {
				_, _ = late()
				return deliver()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f fixture) {
				failNextPut := func() {
					f.link.nextPut = func(deliver putFunc) (Version, error) {
						fail(f, deliver)
						return "", errBlip
					}
				}
				failNextPut()
				lease := f.acquire(f.b, "k")
				failNextPut()
				lease, err := f.b.Extend(f.Context(), lease)
				f.want(err, nil)
				failNextPut()
				f.want(f.b.Release(f.Context(), lease), nil)

				held := f.acquire(f.rival, "k")
				failNextPut()
				f.want(f.b.Break(f.Context(), locker.Holding{Key: "k", Token: held.Token}), nil)
				_, err = f.rival.Extend(f.Context(), held)
				f.want(err, locker.ErrLost)

				failNextPut()
				_, err = f.b.ClaimRecord(f.Context(), "job", 1)
				f.want(err, nil)
				failNextPut()
				f.want(f.b.WriteRecord(f.Context(), locker.Record{Key: "job", Token: 1, Seq: 1, Value: make([]byte, 2*chunkSize)}), nil)
			})
		})
	}
}

func TestRivalWinsDuringTransientError(t *testing.T) {
	run(t, func(f fixture) {
		var won locker.Lease
		f.link.nextPut = func(putFunc) (Version, error) {
			won = f.acquire(f.rival, "k")
			return "", errBlip
		}
		req := request("k")
		req.NoWait = true
		_, err := f.b.Acquire(f.Context(), req)
		f.want(err, locker.ErrHeld)
		f.want(f.rival.Release(f.Context(), won), nil)

		lease := f.acquire(f.b, "k")
		f.link.nextPut = func(deliver putFunc) (Version, error) {
			_, _ = deliver()
			f.acquire(f.rival, "k")
			return "", errBlip
		}
		f.want(f.b.Release(f.Context(), lease), nil)
	})
}

func TestRepeatsHaveABudget(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var outer, inner repeater
		tries := 0
		call := func(failures int) error {
			return outer.do(t.Context(), func(ctx context.Context) error {
				return inner.do(ctx, func(context.Context) error {
					tries++
					if failures == 0 {
						return nil
					}
					failures--
					return errBlip
				})
			})
		}
		start := time.Now()
		if err := call(3); err == nil || tries != 3 || time.Since(start) > time.Second/8 {
			t.Errorf("an outage gave %v after %d tries and %v, want a prompt error after 3", err, tries, time.Since(start))
		}
		const calls = 1000
		for range calls - 1 {
			_ = call(3)
		}
		if tries != calls+repeatBudget {
			t.Errorf("%d calls made %d tries, want %d", calls, tries, calls+repeatBudget)
		}
		_ = call(0)
		for range calls {
			if err := call(2); err != nil {
				t.Fatalf("after the outage, two errors in a row gave %v", err)
			}
		}
	})
}
