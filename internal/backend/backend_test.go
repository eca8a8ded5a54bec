package backend_test

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/faketime"
)

func TestGateCancelsAndWaits(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		gate := backend.NewGate()
		call, leave, err := gate.Enter(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		gate.Go(func(ctx context.Context) {
			<-ctx.Done()
			time.Sleep(time.Second)
		})
		if first, second := gate.Close(), gate.Close(); !first || second {
			t.Errorf("Close = %v, then %v; want true, then false", first, second)
		}
		<-call.Done()
		if err := backend.Interrupted(call, io.EOF); !errors.Is(err, locker.ErrClosed) {
			t.Errorf("interrupted call = %v, want ErrClosed", err)
		}
		leave()
		start := time.Now()
		gate.Wait()
		if got := time.Since(start); got != time.Second {
			t.Errorf("Wait took %v, want the goroutine's 1s", got)
		}
		if _, _, err := gate.Enter(t.Context()); !errors.Is(err, locker.ErrClosed) {
			t.Errorf("Enter after Close = %v, want ErrClosed", err)
		}
		if gate.Go(func(context.Context) {}) {
			t.Error("Go started a goroutine after Close")
		}
	})
}

func TestFinishedForgets(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var finished backend.Finished
		finished.Add("old")
		time.Sleep(backend.FinishedFor)
		finished.Add("new")
		if !finished.Has("old") {
			t.Error("an ID was forgotten early")
		}
		time.Sleep(time.Nanosecond)
		if old, recent := finished.Has("old"), finished.Has("new"); old || !recent {
			t.Errorf("Has(old), Has(new) = %v, %v; want false, true", old, recent)
		}
	})
}

func TestWrapKeepsPlainResults(t *testing.T) {
	for err, want := range map[error]bool{
		nil: false, locker.ErrLost: false, locker.ErrHeld: false, &locker.HeldError{}: false,
		io.EOF: true, errors.Join(context.Canceled, locker.ErrHeld): true,
	} {
		got := backend.Wrap("test", "acquire", "key", err)
		if _, wrapped := errors.AsType[*locker.Error](got); wrapped != want || !errors.Is(got, err) {
			t.Errorf("Wrap(%v) = %#v, want wrapped = %v", err, got, want)
		}
	}
}
