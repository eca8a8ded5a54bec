package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"
)

// A CPU limit lets a process use up its quota on all of its threads, and then stops it for the rest
// of the period. Signals imitate that without privileges.
const (
	quotaPeriod  = 100 * time.Millisecond
	quotaThreads = 2 // the least GOMAXPROCS that Go chooses under a limit
)

// starvation is work that wants more processor time than its limit allows.
type starvation struct {
	millicores, goroutines int
	locks                  int // of each holder
	ttl                    time.Duration
}

var starvedScenarios = []scenario{
	starvation{millicores: 250, goroutines: 64, locks: 1, ttl: longTTL}.scenario("starved"),
	starvation{millicores: 100, goroutines: 40, locks: 1, ttl: time.Minute}.scenario("starved-long-ttl"),
	starvation{millicores: 250, goroutines: 32, locks: 1000, ttl: 50 * time.Second}.scenario("starved-many"),
}

const starvedHolders = 4

func (s starvation) scenario(name string) scenario {
	return scenario{
		name: name,
		title: fmt.Sprintf("%d locks in %d holders with %d busy goroutines, a CPU limit of %dm and a TTL of %v",
			starvedHolders*s.locks, starvedHolders, s.goroutines, s.millicores, s.ttl),
		figures: []figure{locksLost}, alone: true, steady: true, run: s.run,
	}
}

func (s starvation) run(ctx context.Context, b *bench, p peer) ([]float64, error) {
	span := b.short(s.ttl + 40*time.Second)
	var lost atomic.Int32
	var g errgroup.Group
	for range b.small(starvedHolders, 1) {
		j := job{
			TTL: s.ttl, Span: span, Key: b.key(), Goroutines: s.goroutines,
			Locks: b.small(s.locks, 50), Spread: b.short(longTTL / 3),
		}
		g.Go(func() error {
			w, err := b.worker(ctx, p, j)
			if err != nil {
				return err
			}
			defer w.stop()
			if err := w.ready(); err != nil {
				return err
			}
			var n int32
			err = errors.Join(s.throttle(ctx, w, span), w.answer(&n))
			lost.Add(n)
			return err
		})
	}
	err := g.Wait()
	return []float64{float64(lost.Load())}, err
}

// throttle applies the CPU limit to a worker for the given time.
func (s starvation) throttle(ctx context.Context, w *worker, span time.Duration) error {
	running := quotaPeriod * time.Duration(s.millicores) / 1000 / quotaThreads
	for end := time.Now().Add(span); time.Now().Before(end) && ctx.Err() == nil; {
		if err := w.cmd.Process.Signal(syscall.SIGSTOP); err != nil {
			return err
		}
		settle(ctx, quotaPeriod-running)
		if err := w.cmd.Process.Signal(syscall.SIGCONT); err != nil {
			return err
		}
		settle(ctx, running)
	}
	return ctx.Err()
}
