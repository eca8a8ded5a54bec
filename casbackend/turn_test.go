package casbackend

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

// distant delays the requests to a Store, counts its notices and hides its optional interfaces.
type distant struct {
	Store
	delay   time.Duration
	notices atomic.Int32
}

func (d *distant) Get(ctx context.Context, key string) (Entry, error) {
	time.Sleep(d.delay)
	return d.Store.Get(ctx, key)
}

func (d *distant) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	time.Sleep(d.delay)
	if isReserved(key) {
		d.notices.Add(1)
	}
	return d.Store.Put(ctx, key, old, rec)
}

// retaker describes a process that keeps retaking the key "k".
type retaker struct {
	goroutines int
	hold       time.Duration
	wait       time.Duration // 0 for NoWait
}

var retakers = []retaker{
	{1, 200 * time.Millisecond, time.Hour},
	{1, 200 * time.Millisecond, 200 * time.Millisecond},
	{1, 200 * time.Millisecond, 0},
	{3, 50 * time.Millisecond, time.Hour},
	{3, 50 * time.Millisecond, 250 * time.Millisecond},
}

// start runs the process until stop is called. It reports each call's duration, without the hold.
func (r retaker) start(f fixture, report func(time.Duration, error)) (stop func()) {
	option := locker.WithNoWait()
	if r.wait > 0 {
		option = locker.WithWait(r.wait)
	}
	client, err := locker.New(f.open(&distant{Store: f.store}), option)
	f.want(err, nil)
	var stopped atomic.Bool
	var loops sync.WaitGroup
	for range r.goroutines {
		loops.Go(func() {
			for !stopped.Load() {
				start := time.Now()
				err := client.Do(f.Context(), "k", func(context.Context, *locker.Lock) error { time.Sleep(r.hold); return nil })
				report(time.Since(start)-r.hold, err)
				if err != nil {
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	return func() {
		stopped.Store(true)
		loops.Wait()
		f.want(client.Close(), nil)
	}
}

// queued is how long a call waits for the process's other goroutines.
func (r retaker) queued() time.Duration { return time.Duration(r.goroutines-1) * r.hold }

func (f fixture) acquireWithin(b *Backend, wait time.Duration) (locker.Lease, error) {
	ctx, cancel := context.WithTimeout(f.Context(), wait)
	defer cancel()
	return b.Acquire(ctx, request("k"))
}

func TestLoneProcessNeverPauses(t *testing.T) {
	for _, r := range retakers {
		run(t, func(f fixture) {
			stop := r.start(f, func(took time.Duration, err error) {
				if err != nil || took > r.queued() {
					f.Errorf("%+v: a call took %v and returned %v", r, took, err)
				}
			})
			time.Sleep(11 * time.Second)
			stop()
			if records := f.store.all(); len(records) != 1 {
				f.Errorf("%+v: the process wrote %v", r, records)
			}
		})
	}
}

func TestRetakerYieldsToWaiter(t *testing.T) {
	slowHolder := retaker{1, time.Minute, time.Hour}
	for _, r := range append([]retaker{slowHolder}, retakers...) {
		for _, wait := range []time.Duration{time.Hour, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(r, wait), func(t *testing.T) {
				run(t, func(f fixture) {
					defer r.start(f, func(time.Duration, error) {})()
					time.Sleep(4 * time.Second)
					// The delay makes it lose every race for the key.
					store := &distant{Store: f.store, delay: time.Millisecond}
					waiter, start := f.open(store), time.Now()
					limit := 2*waiter.turnLength() + 2*r.hold
					lease, err := f.acquireWithin(waiter, min(wait, limit))
					for errors.Is(err, locker.ErrHeld) && time.Since(start) < limit {
						lease, err = f.acquireWithin(waiter, wait)
					}
					f.want(err, nil)
					f.want(waiter.Release(f.Context(), lease), nil)
					if n := store.notices.Load(); n > 4 {
						f.Errorf("the waiter wrote %d notices", n)
					}
				})
			})
		}
	}
}

func TestWaiterThatLeftCausesNoRefusalAndIsForgotten(t *testing.T) {
	for _, r := range retakers {
		run(t, func(f fixture) {
			var slow atomic.Int32
			stop := r.start(f, func(took time.Duration, err error) {
				if errors.Is(err, locker.ErrHeld) && r.goroutines == 1 {
					f.Errorf("%+v: %v", r, err)
				}
				if took > r.queued() {
					slow.Add(1)
				}
			})
			time.Sleep(time.Millisecond)
			_, err := f.acquireWithin(f.open(&distant{Store: f.store, delay: time.Millisecond}), 2*time.Second)
			f.want(err, locker.ErrHeld)
			time.Sleep(6 * time.Second)
			paused := slow.Swap(0)
			time.Sleep(6 * time.Second)
			stop()
			if paused == 0 || slow.Load() > 0 {
				f.Errorf("%+v: %d slow calls after the waiter left, and %d later", r, paused, slow.Load())
			}
		})
	}
}

// A notice must be refreshed, although a stream gives the waiter no reason to look.
func TestNoticeOutlastsLongHold(t *testing.T) {
	run(t, func(f fixture) {
		holder := f.open(&distant{Store: f.store})
		f.want(holder.Release(f.Context(), f.acquire(holder, "k")), nil)
		lease := f.acquire(holder, "k")
		store := &distant{Store: f.store, delay: time.Millisecond}
		served := make(chan error, 1)
		go func() {
			_, err := f.acquireWithin(f.open(&streamer{Store: store, mem: f.store}), 2*time.Hour)
			served <- err
		}()
		for _, hold := range []time.Duration{time.Second, time.Hour} {
			for start := time.Now(); time.Since(start) < hold; time.Sleep(hold / 20) {
				var err error
				lease, err = holder.Extend(f.Context(), lease)
				f.want(err, nil)
			}
			f.want(holder.Release(f.Context(), lease), nil)
			lease, _ = f.acquireWithin(holder, 2*time.Second)
		}
		if len(served) == 0 || store.notices.Load() > 13 {
			f.Errorf("served: %v, after %d notices", len(served) > 0, store.notices.Load())
		}
		f.want(<-served, nil)
	})
}

func TestStandbyWritesNothing(t *testing.T) {
	run(t, func(f fixture) {
		store := &distant{Store: f.store}
		if f.standBy(store, true); store.notices.Load() > 0 {
			f.Errorf("a waiter that nobody overtook wrote %d notices", store.notices.Load())
		}
	})
}

func TestWaitersShareOneNotice(t *testing.T) {
	run(t, func(f fixture) {
		store := &distant{Store: f.store}
		lease := f.acquire(f.b, "k")
		var waiters sync.WaitGroup
		for range 50 {
			waiters.Go(func() { _, _ = f.acquireWithin(f.open(store), time.Minute) })
			time.Sleep(time.Millisecond)
		}
		time.Sleep(time.Second + time.Microsecond)
		f.want(f.b.Release(f.Context(), lease), nil)
		f.acquire(f.b, "k")
		waiters.Wait()
		if n := store.notices.Load(); n == 0 || n > 2 {
			f.Errorf("50 overtaken waiters wrote %d notices, want 1", n)
		}
		for h, err := range f.rival.List(f.Context()) {
			if err != nil || h.Key != "k" {
				f.Errorf("List yields %+v, %v", h, err)
			}
		}
	})
}
