package casbackend

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/faketime"
)

// probedLimiter returns a Limiter whose probes take as long as latency says, and their count.
func probedLimiter(t *testing.T, latency func(probe int32) time.Duration) (*Limiter, *atomic.Int32) {
	l, probes := NewLimiter(attemptTimeout, nil), new(atomic.Int32)
	t.Cleanup(l.Close)
	l.SetProbe(func(ctx context.Context) error {
		pace.Sleep(ctx, latency(probes.Add(1)))
		return ctx.Err()
	})
	return l, probes
}

// sendSlowly sends a repeatable request whose tries take the given times. It returns their number.
func sendSlowly(ctx context.Context, l *Limiter, latencies ...time.Duration) (tries int, err error) {
	err = l.Repeat(ctx, func(ctx context.Context) error {
		latency := latencies[min(tries, len(latencies)-1)]
		tries++
		_, err := Send(ctx, l, true, func(ctx context.Context) (struct{}, error) {
			pace.Sleep(ctx, latency)
			return struct{}{}, ctx.Err()
		})
		return err
	})
	return tries, err
}

func TestSilentRequestIsReplaced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, probes := probedLimiter(t, func(probe int32) time.Duration {
			if probe == 1 { // reaches the same server
				return time.Hour
			}
			return time.Millisecond
		})
		start := time.Now()
		tries, err := sendSlowly(t.Context(), l, time.Hour, time.Millisecond)
		if err != nil || tries != 2 || probes.Load() != 2 || time.Since(start) > 3*time.Second {
			t.Errorf("got %v after %d tries, %d probes and %v; want success after 2 of each", err, tries, probes.Load(), time.Since(start))
		}
	})
}

func TestSlowStoreGetsNoRepeats(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const latency = 3 * time.Second
		l, probes := probedLimiter(t, func(int32) time.Duration { return latency })
		for range 50 {
			if tries, err := sendSlowly(t.Context(), l, latency); err != nil || tries != 1 {
				t.Fatalf("got %v after %d tries", err, tries)
			}
		}
		if n := probes.Load(); n > 3 {
			t.Errorf("%d probes, want only those before the first reply", n)
		}
	})
}

// Probes are reads, so they overtake every request if only the writes are slow.
func TestSlowWriteSucceeds(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, _ := probedLimiter(t, func(int32) time.Duration { return time.Millisecond })
		renewal, cancel := context.WithTimeout(context.WithValue(t.Context(), renewalKey{}, true), attemptTimeout)
		defer cancel()
		if tries, err := sendSlowly(renewal, l, 8*time.Second); err != nil || tries != 1 {
			t.Errorf("a renewal gave %v after %d tries, want success after 1", err, tries)
		}
		if tries, err := sendSlowly(t.Context(), l, 8*time.Second); err != nil || tries != 2 {
			t.Errorf("another write gave %v after %d tries, want success after 2", err, tries)
		}
	})
}

func TestSilentRenewalIsReplacedBeforeItsTimeout(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, _ := probedLimiter(t, func(int32) time.Duration { return time.Millisecond })
		renewal, cancel := context.WithTimeout(context.WithValue(t.Context(), renewalKey{}, true), 5*time.Second)
		defer cancel()
		if tries, err := sendSlowly(renewal, l, time.Hour, time.Millisecond); err != nil || tries != 2 {
			t.Errorf("got %v after %d tries, want success after 2", err, tries)
		}
	})
}

func TestAbandonedSilentRenewalsFreeTheirSlots(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, _ := probedLimiter(t, func(int32) time.Duration { return time.Millisecond })
		const timeout = 2 * time.Second
		renewal := context.WithValue(t.Context(), renewalKey{}, true)
		hurried, cancel := context.WithTimeout(renewal, timeout)
		defer cancel()
		start := time.Now()
		for range updatePlaces {
			go func() {
				_, _ = Send(hurried, l, true, func(ctx context.Context) (struct{}, error) {
					<-ctx.Done()
					return struct{}{}, ctx.Err()
				})
			}()
		}
		time.Sleep(time.Second)
		if _, err := sendSlowly(renewal, l, 0); err != nil || time.Since(start) > timeout {
			t.Errorf("the next renewal gave %v after %v, want success within %v", err, time.Since(start), timeout)
		}
	})
}
