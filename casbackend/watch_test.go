package casbackend

import (
	"context"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

// countedWatcher counts the calls of Watch.
type countedWatcher struct {
	Store
	mem   *memStore
	calls atomic.Int32
}

func (w *countedWatcher) Watch(ctx context.Context, key string, seen Version) error {
	w.calls.Add(1)
	return w.mem.Watch(ctx, key, seen)
}

// streamer counts its streams, and lets a test replace them.
type streamer struct {
	Store
	mem    *memStore
	calls  atomic.Int32
	broken func(ctx context.Context, call int32) error // the stream works if it returns nil
}

func (s *streamer) Stream(ctx context.Context, key string, seen Version, changed func(Version, Record)) error {
	if call := s.calls.Add(1); s.broken != nil {
		if err := s.broken(ctx, call); err != nil {
			return err
		}
	}
	for s.mem.Watch(ctx, key, seen) == nil {
		e, _ := s.mem.Get(ctx, key)
		seen = e.Version
		changed(e.Version, e.Record)
	}
	return ctx.Err()
}

// standBy waits on the store while the rival renews a 15 s lease for a minute, and then releases
// or abandons it. It returns how long the key was free.
func (f fixture) standBy(store Store, release bool) time.Duration {
	req := request("k")
	req.TTL = 15 * time.Second
	lease, err := f.rival.Acquire(f.Context(), req)
	f.want(err, nil)
	free := lease.Start.Add(time.Minute + req.TTL)
	if release {
		free = lease.Start.Add(time.Minute + time.Second)
	}
	go func(lease locker.Lease) {
		for range 12 {
			time.Sleep(5 * time.Second)
			lease, _ = f.rival.Extend(f.Context(), lease)
		}
		if release {
			time.Sleep(time.Second)
			_ = f.rival.Release(f.Context(), lease)
		}
	}(lease)
	return f.acquire(f.open(store), "k").Start.Sub(free)
}

func TestWatchOutlastsPolls(t *testing.T) {
	run(t, func(f fixture) {
		w := &countedWatcher{Store: f.link, mem: f.store}
		if late := f.standBy(w, true); late != 0 || w.calls.Load() != 13 {
			f.Errorf("%d watches for 13 writes, and the handoff took %v", w.calls.Load(), late)
		}
	})
}

type eagerWatcher struct{ Store }

func (eagerWatcher) Watch(context.Context, string, Version) error { return nil }

func TestWatcherThatDoesNotWaitCausesNoBusyLoop(t *testing.T) {
	run(t, func(f fixture) {
		if late := f.standBy(eagerWatcher{f.link}, true); late > 300*time.Millisecond || f.link.requests.Load() > 300 {
			f.Errorf("%d requests, and the handoff took %v", f.link.requests.Load(), late)
		}
	})
}

func TestStream(t *testing.T) {
	const poll = 300 * time.Millisecond
	silent := func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() }
	first := func(fault func(context.Context) error) func(context.Context, int32) error {
		return func(ctx context.Context, call int32) error {
			if call == 1 {
				return fault(ctx)
			}
			return nil
		}
	}
	for _, c := range []struct {
		name              string
		broken            func(context.Context, int32) error
		release           bool
		late              time.Duration
		requests, streams int // at most
	}{
		{"release", nil, true, 0, 3, 1},
		{"expiry", nil, false, 0, 5, 1},
		{"one fails", first(func(context.Context) error { return io.EOF }), true, 0, 4, 2},
		{"one is silent", first(silent), true, 0, 4, 2},
		{"all fail", func(context.Context, int32) error { return io.EOF }, true, poll, 280, 16},
		{"all are silent", func(ctx context.Context, _ int32) error { return silent(ctx) }, true, 20 * poll, 13, 11},
	} {
		t.Run(c.name, func(t *testing.T) {
			run(t, func(f fixture) {
				s := &streamer{Store: f.link, mem: f.store, broken: c.broken}
				late := f.standBy(s, c.release)
				if late < 0 || late > c.late || int(f.link.requests.Load()) > c.requests || int(s.calls.Load()) > c.streams {
					f.Errorf("%d requests and %d streams, and the key was free for %v", f.link.requests.Load(), s.calls.Load(), late)
				}
			})
		})
	}
}
