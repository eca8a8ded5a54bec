package client_test

import (
	"context"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// counter counts the calls to a backend.
type counter struct {
	*membackend.Backend
	calls atomic.Int64
}

func (c *counter) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	c.calls.Add(1)
	return c.Backend.Acquire(ctx, req)
}

func (c *counter) Release(ctx context.Context, lease locker.Lease) error {
	c.calls.Add(1)
	return c.Backend.Release(ctx, lease)
}

func (c *counter) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	c.calls.Add(1)
	return c.Backend.Inspect(ctx, key)
}

// BenchmarkPermitWaiters lets one Client's callers wait while another Client holds all 64
// permits. It reports the cost once all are waiting, and the requests until every caller has run.
func BenchmarkPermitWaiters(b *testing.B) {
	for _, waiters := range []int{100, 1000} {
		b.Run(strconv.Itoa(waiters), func(b *testing.B) {
			for b.Loop() {
				measureWaiters(b, waiters)
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func measureWaiters(b *testing.B, waiters int) {
	open := func(l locker.Locker) *locker.Client {
		c, err := locker.New(l, locker.WithPermits(locker.MaxPermits))
		if err != nil {
			b.Fatal(err)
		}
		return c
	}
	store := membackend.NewStore()
	backend := &counter{Backend: store.Locker()}
	holder, c := open(store.Locker()), open(backend)
	defer c.Close()
	for range locker.MaxPermits {
		if _, err := holder.Acquire(b.Context(), "k"); err != nil {
			b.Fatal(err)
		}
	}
	memory, goroutines := memoryInUse(), runtime.NumGoroutine()
	var callers sync.WaitGroup
	for range waiters {
		callers.Go(func() {
			if err := c.Do(b.Context(), "k", noWork); err != nil {
				b.Error(err)
			}
		})
	}
	for before := 0; runtime.NumGoroutine() > before+locker.MaxPermits; { // until all are waiting
		before = runtime.NumGoroutine()
		_ = sleep(b.Context(), time.Second)
	}
	b.ReportMetric(float64(backend.calls.Load()), "requests-waiting")
	b.ReportMetric(float64(runtime.NumGoroutine()-goroutines), "goroutines")
	b.ReportMetric((memoryInUse()-memory)/1e6, "MB")
	_ = holder.Close()
	callers.Wait()
	b.ReportMetric(float64(backend.calls.Load()), "requests-total")
}

func memoryInUse() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse)
}
