package main

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// hardship makes locks difficult to keep, although the server answers every request.
type hardship struct {
	locks      int           // that one process holds
	jitter     time.Duration // each reply takes a random time of up to this
	goroutines int           // that compute beside the renewals
}

var keepScenarios = []scenario{
	hardship{locks: 1000, jitter: time.Second}.scenario("uneven", "replies that take 0 to 1 s"),
	hardship{locks: 5000, jitter: time.Second}.scenario("uneven-5x", "replies that take 0 to 1 s"),
	hardship{locks: 1000, jitter: 2 * time.Second}.scenario("uneven-2s", "replies that take 0 to 2 s"),
	hardship{locks: 1000, goroutines: 50}.scenario("busy", "50 busy goroutines"),
}

func (h hardship) scenario(name, title string) scenario {
	return scenario{
		name: name, title: fmt.Sprintf("%d held locks and %s", h.locks, title),
		figures: []figure{locksLost}, besideTicker: true, steady: true, run: h.run,
	}
}

func (h hardship) run(ctx context.Context, b *bench, p peer) ([]float64, error) {
	// Without a delay, a reply could arrive before its goroutine has given up the processor.
	link, err := newProxy(ctx, b.url, time.Millisecond)
	if err != nil {
		return nil, err
	}
	defer link.close()
	w, err := b.worker(ctx, p, job{
		URL: link.url, TTL: longTTL, Span: b.short(3 * longTTL), Key: b.key(), Goroutines: h.goroutines,
		Locks: b.small(h.locks, 50), Spread: b.short(longTTL / 3),
	})
	if err != nil {
		return nil, err
	}
	defer w.stop()
	if err := w.ready(); err != nil {
		return nil, err
	}
	link.jitter.Store(int64(h.jitter))
	var lost float64
	err = w.answer(&lost)
	return []float64{lost}, err
}

// takeLocks takes a job's locks, evenly over its Spread.
func takeLocks(ctx context.Context, c client, j job) ([]held, error) {
	began := time.Now()
	locks := make([]held, j.Locks)
	var g errgroup.Group
	g.SetLimit(16)
	for i := range locks {
		due := began.Add(j.Spread * time.Duration(i) / time.Duration(j.Locks))
		settle(ctx, time.Until(due))
		g.Go(func() (err error) {
			locks[i], err = c.lock(ctx, fmt.Sprintf("%s/%d", j.Key, i))
			return err
		})
	}
	return locks, g.Wait()
}

// keep holds the locks for a job's Span while its goroutines compute, and returns how many are lost.
func keep(ctx context.Context, locks []held, j job) (lost int) {
	runtime.GOMAXPROCS(quotaThreads)
	end := time.Now().Add(j.Span)
	var busy sync.WaitGroup
	for range j.Goroutines {
		busy.Go(func() {
			for now := time.Now(); now.Before(end); {
				now = time.Now()
			}
		})
	}
	settle(ctx, j.Span)
	busy.Wait()
	for _, l := range locks {
		if l.lost() != nil {
			lost++
		}
	}
	return lost
}
