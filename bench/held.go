package main

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/locker/locker"
)

var (
	locksLost    = figure{"locks lost", "", true}
	peakMemory   = figure{"peak heap and stack bytes per lock", "", true}
	rateAfter    = figure{"renewal rate one TTL later / before", "", true}
	capacity     = figure{"locks that the link can sustain", "", false}
	capacityUsed = figure{"share of them kept", "", false}
)

// heldScenarios returns the scenarios for a client that holds n locks, or ten times as many.
func heldScenarios(n int) []scenario {
	return []scenario{stall("stall", n), stall("stall-10x", 10*n), overload}
}

func stall(name string, locks int) scenario {
	return scenario{
		name: name, title: fmt.Sprintf("%d held locks and a 4 s stall", locks),
		figures: []figure{locksLost, peakMemory, rateAfter}, alone: true, steady: true,
		run: func(ctx context.Context, b *bench, _ peer) ([]float64, error) {
			return runStall(ctx, b, b.small(locks, 50))
		},
	}
}

var overload = scenario{
	name: "overload", title: "twice as many locks as a slow link can renew",
	figures: []figure{capacity, capacityUsed}, alone: true, steady: true, run: runOverload,
}

// holder is a Client behind a proxy of its own.
type holder struct {
	*locker.Client
	link     *proxy
	ttl      time.Duration
	locks    []*locker.Lock
	renewals atomic.Int64
}

func newHolder(ctx context.Context, b *bench) (*holder, error) {
	link, err := newProxy(ctx, b.url, 0)
	if err != nil {
		return nil, err
	}
	h := &holder{link: link, ttl: longTTL}
	rawURL := strings.Replace(link.url, "://", b.system.variant+"://", 1)
	h.Client, err = locker.Open(ctx, rawURL, locker.WithObserver(func(_ context.Context, e locker.Event) {
		if e.Kind == locker.EventRenew {
			h.renewals.Add(1)
		}
	}))
	if err != nil {
		link.close()
		return nil, err
	}
	if b.quick {
		h.ttl = max(time.Second, h.Locker().Capabilities().MinTTL)
	}
	return h, nil
}

func (h *holder) close() {
	h.link.bytesPerSecond.Store(0)
	for _, l := range h.locks { // Close cancels each lock, and then waits for its release
		context.AfterFunc(l.Context(), func() { _ = l.Release(l.Context()) })
	}
	_ = h.Close() // locks that it cannot release in time expire
	h.link.close()
}

// acquire takes n locks, spread over one renewal interval.
func (h *holder) acquire(ctx context.Context, prefix string, n int) error {
	began := time.Now()
	h.locks = make([]*locker.Lock, n)
	var g errgroup.Group
	g.SetLimit(64)
	for i := range n {
		if early := h.ttl/3*time.Duration(i)/time.Duration(n) - time.Since(began); early > 0 {
			settle(ctx, early)
		}
		g.Go(func() (err error) {
			h.locks[i], err = h.Acquire(ctx, fmt.Sprintf("%s/%d", prefix, i), locker.WithTTL(h.ttl))
			return err
		})
	}
	return g.Wait()
}

func (h *holder) lost() (n float64) {
	for _, l := range h.locks {
		if l.Err() != nil {
			n++
		}
	}
	return n
}

// countRenewals counts the renewals of two intervals.
func (h *holder) countRenewals(ctx context.Context) float64 {
	before := h.renewals.Load()
	settle(ctx, 2*h.ttl/3)
	return float64(h.renewals.Load() - before)
}

// liveMemory returns the bytes of reachable heap and of goroutine stacks.
func liveMemory() float64 {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc + m.StackInuse)
}

func runStall(ctx context.Context, b *bench, n int) ([]float64, error) {
	h, err := newHolder(ctx, b)
	if err != nil {
		return nil, err
	}
	defer h.close()
	base := liveMemory()
	if err := h.acquire(ctx, b.key(), n); err != nil {
		return nil, err
	}
	settle(ctx, h.ttl/3)
	normal := h.countRenewals(ctx)

	stall, peak := h.ttl*4/15, 0.0
	h.link.delay(stall)
	for end := time.Now().Add(stall + h.ttl); time.Now().Before(end) && ctx.Err() == nil; {
		settle(ctx, h.ttl/15)
		peak = max(peak, liveMemory())
	}
	after := h.countRenewals(ctx)
	return []float64{h.lost(), (peak - base) / float64(n), after / normal}, ctx.Err()
}

func runOverload(ctx context.Context, b *bench, _ peer) ([]float64, error) {
	h, err := newHolder(ctx, b)
	if err != nil {
		return nil, err
	}
	defer h.close()
	prefix := b.key()
	cost, err := h.renewalBytes(ctx, b.key())
	if err != nil {
		return nil, err
	}
	sustainable := float64(b.small(10_000, 100)) // each is renewed once per TTL
	if err := h.acquire(ctx, prefix, 2*int(sustainable)); err != nil {
		return nil, err
	}
	h.link.bytesPerSecond.Store(int64(cost * sustainable / h.ttl.Seconds()))
	settle(ctx, time.Duration(b.small(4, 2))*h.ttl)
	return []float64{sustainable, (float64(len(h.locks)) - h.lost()) / sustainable}, ctx.Err()
}

// renewalBytes returns what the backend sends to renew one lease in a batch of 32.
func (h *holder) renewalBytes(ctx context.Context, prefix string) (float64, error) {
	backend, ok := h.Locker().(locker.BatchExtender)
	if !ok {
		return 0, errors.New("the backend does not renew in batches")
	}
	leases := make([]locker.Lease, min(backend.BatchLimit(h.Locker()), 32))
	for i := range leases {
		// The key and the ID are as long as those of the Client's locks.
		req := locker.Request{Key: fmt.Sprintf("%s/%05d", prefix, i), ID: fmt.Sprintf("%036d", i), TTL: longTTL, NoWait: true}
		lease, err := h.Locker().Acquire(ctx, req)
		if err != nil {
			return 0, err
		}
		defer func() { _ = h.Locker().Release(ctx, lease) }()
		leases[i] = lease
	}
	var sent int64
	for range 2 { // the first batch may also load a script or prepare a statement
		before := h.link.sent.Load()
		for _, result := range backend.ExtendBatch(ctx, leases) {
			if result.Err != nil {
				return 0, result.Err
			}
		}
		sent = h.link.sent.Load() - before
	}
	return float64(sent) / float64(len(leases)), nil
}
