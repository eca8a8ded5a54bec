package pace_test

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/faketime"
)

func TestSleep(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		start := time.Now()
		if live := pace.Sleep(ctx, time.Second); !live || time.Since(start) != time.Second {
			t.Errorf("Sleep = %v after %v, want true after 1s", live, time.Since(start))
		}
		if live := pace.Sleep(ctx, time.Hour); live || time.Since(start) != time.Minute {
			t.Errorf("Sleep = %v after %v, want false after 1m", live, time.Since(start))
		}
		if pace.Sleep(ctx, 0) {
			t.Error("Sleep(0) = true on a context that is done")
		}
	})
}

func TestBackoff(t *testing.T) {
	b := pace.Backoff{Min: 3, Max: 25}
	for retry, want := range map[int]time.Duration{0: 3, 1: 6, 3: 24, 4: 25, 62: 25, 64: 25, math.MaxInt: 25} {
		if got := b.Delay(retry); got != want {
			t.Errorf("Delay(%d) = %v, want %v", retry, got, want)
		}
	}
	if got := (pace.Backoff{Min: 10, Max: 4}).Delay(0); got != 4 {
		t.Errorf("Delay(0) = %v with Min above Max, want Max", got)
	}
}

func TestJitterCoversItsRange(t *testing.T) {
	seen := map[time.Duration]bool{}
	for range 1000 {
		seen[pace.Jitter(4)] = true
	}
	if len(seen) != 5 || !seen[2] || !seen[6] {
		t.Errorf("Jitter(4ns) returned %v, want each of 2ns to 6ns", seen)
	}
	if got := pace.Jitter(0); got != 0 {
		t.Errorf("Jitter(0) = %v", got)
	}
}
