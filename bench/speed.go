package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

func runUncontended(ctx context.Context, b *bench, p peer) ([]float64, error) {
	c, err := p.open(ctx, b.url, longTTL)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.close() }()
	if err := b.warmUp(ctx, c, 1); err != nil {
		return nil, err
	}
	key := b.key()
	median, err := medianTime(b.short(500*time.Millisecond), func() error { return pair(ctx, c, key) })
	return []float64{milliseconds(median)}, err
}

// medianTime calls f repeatedly for span and returns the median duration of a call.
func medianTime(span time.Duration, f func() error) (time.Duration, error) {
	var times []float64
	for end := time.Now().Add(span); len(times) == 0 || time.Now().Before(end); {
		start := time.Now()
		if err := f(); err != nil {
			return 0, err
		}
		times = append(times, float64(time.Since(start)))
	}
	return time.Duration(percentile(times, 50)), nil
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1000 }

// warmUp makes c open the connections that it needs for n concurrent calls.
func (b *bench) warmUp(ctx context.Context, c client, n int) error {
	var group errgroup.Group
	for range n {
		key := b.key()
		group.Go(func() (err error) {
			for i := 0; i < 10 && err == nil; i++ {
				err = pair(ctx, c, key)
			}
			return err
		})
	}
	return group.Wait()
}

func runGoroutines(ctx context.Context, b *bench, p peer) ([]float64, error) {
	key := b.key()
	return b.runConcurrently(ctx, p, 32, func() string { return key })
}

func runUniqueKeys(ctx context.Context, b *bench, p peer) ([]float64, error) {
	prefix := b.key()
	var n atomic.Int64
	return b.runConcurrently(ctx, p, 64, func() string { return fmt.Sprint(prefix, "/", n.Add(1)) })
}

// runRecurringKeys takes the keys in rotation, after each has been used once.
func runRecurringKeys(ctx context.Context, b *bench, p peer) ([]float64, error) {
	const goroutines = 64
	prefix := b.key()
	keys := b.small(1000, 100)
	var n atomic.Int64
	next := func() string { return fmt.Sprint(prefix, "/", n.Add(1)%int64(keys)) }

	c, err := p.open(ctx, b.url, longTTL)
	if err != nil {
		return nil, err
	}
	var firstUses errgroup.Group
	firstUses.SetLimit(goroutines)
	for range keys {
		firstUses.Go(func() error { return pair(ctx, c, next()) })
	}
	if err := errors.Join(firstUses.Wait(), c.close()); err != nil {
		return nil, err
	}
	return b.runConcurrently(ctx, p, goroutines, next)
}

// runConcurrently measures n goroutines that share one client.
func (b *bench) runConcurrently(ctx context.Context, p peer, n int, key func() string) ([]float64, error) {
	c, err := p.open(ctx, b.url, longTTL)
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.close() }()
	if err := b.warmUp(ctx, c, n); err != nil {
		return nil, err
	}
	span := b.short(time.Second)
	shares, err := contend(ctx, c, key, n, span)
	return throughputValues(shares, span), err
}

// share is what one goroutine got of a contended lock.
type share struct {
	Grants float64
	Waits  []float64 // in milliseconds, including the one that the end of the span has cut short
}

// throughputValues converts the goroutines' shares to the values of throughputFigures.
func throughputValues(shares []share, span time.Duration) []float64 {
	var total, none float64
	var grants, waits []float64
	for _, s := range shares {
		total += s.Grants
		if s.Grants == 0 {
			none++
		}
		grants = append(grants, s.Grants)
		waits = append(waits, s.Waits...)
	}
	return []float64{total / span.Seconds(), slices.Max(grants) / max(1, slices.Min(grants)), none, percentile(waits, 99)}
}

// contend takes and releases a lock in several goroutines for a while, and returns their shares.
func contend(ctx context.Context, c client, key func() string, goroutines int, span time.Duration) ([]share, error) {
	// The end of the span ends waits too: some libraries let a waiter starve beyond it.
	during, cancel := context.WithTimeout(ctx, span)
	defer cancel()
	shares := make([]share, goroutines)
	var loops errgroup.Group
	for i := range shares {
		own := &shares[i]
		loops.Go(func() error {
			for during.Err() == nil {
				asked := time.Now()
				lock, err := c.lock(during, key())
				own.Waits = append(own.Waits, milliseconds(time.Since(asked)))
				if err == nil {
					own.Grants++
					err = lock.unlock()
				}
				if err != nil && during.Err() == nil {
					return err
				}
			}
			return nil
		})
	}
	return shares, loops.Wait()
}

func runHandoff(ctx context.Context, b *bench, p peer) ([]float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	clients, closeAll, err := b.open(ctx, p, 2, longTTL)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	key := b.key()
	var gaps []float64
	holder, next := clients[0], clients[1]
	for range b.small(9, 3) {
		lock, err := holder.lock(ctx, key)
		if err != nil {
			return nil, err
		}
		granted := await(ctx, next, key)
		// Let the other client start to wait. etcd can take 100 ms to activate a new watch.
		settle(ctx, 120*time.Millisecond+10*b.rtt)
		released := time.Now()
		if err := lock.unlock(); err != nil {
			return nil, err
		}
		g := <-granted
		if g.err != nil {
			return nil, g.err
		}
		gaps = append(gaps, milliseconds(g.at.Sub(released)))
		if err := g.lock.unlock(); err != nil {
			return nil, err
		}
		holder, next = next, holder
	}
	return []float64{percentile(gaps, 50)}, nil
}

// countingRTT is so long that elapsed time consists almost entirely of round trips.
const countingRTT = 40 * time.Millisecond

func runRoundTrips(ctx context.Context, b *bench, p peer) ([]float64, error) {
	slow, err := newProxy(ctx, b.directURL, countingRTT)
	if err != nil {
		return nil, err
	}
	defer slow.close()
	distant := &bench{url: slow.url, rtt: countingRTT, quick: b.quick, run: time.Now().UnixMicro()}
	lockTime, err := runUncontended(ctx, distant, p)
	if err != nil {
		return nil, err
	}
	handoffTime, err := runHandoff(ctx, distant, p)
	if err != nil {
		return nil, err
	}
	trip := milliseconds(countingRTT)
	return []float64{lockTime[0] / trip, handoffTime[0] / trip}, nil
}
