package casbackend

import (
	"context"
	"io"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
)

const permitPoll = 250 * time.Millisecond

// pollUntilFree polls the key as a waiter for a permit does.
func (f fixture) pollUntilFree(b *Backend, key string) {
	f.Helper()
	for ; ; time.Sleep(permitPoll) {
		h, err := b.Inspect(asPoll(f.Context()), key)
		f.want(err, nil)
		if h.Token == 0 {
			return
		}
	}
}

func TestPollsFollowAStream(t *testing.T) {
	silent := func(ctx context.Context, _ int32) error {
		<-ctx.Done()
		return ctx.Err()
	}
	for name, c := range map[string]struct {
		broken         func(context.Context, int32) error
		release        bool
		late           time.Duration
		reads, streams int32
	}{
		"released":       {release: true, late: permitPoll, reads: 1, streams: 1},
		"expired":        {late: permitPoll, reads: 4, streams: 1},
		"silent stream":  {broken: silent, release: true, late: 6 * time.Second, reads: 12, streams: 12},
		"failing stream": {broken: func(context.Context, int32) error { return io.EOF }, release: true, late: permitPoll, reads: 250, streams: 12},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f fixture) {
				store := &streamer{Store: f.link, mem: f.store, broken: c.broken}
				b, req := f.open(store), request("k")
				req.TTL = 15 * time.Second
				lease, err := f.rival.Acquire(f.Context(), req)
				f.want(err, nil)
				free := lease.Start.Add(time.Minute)
				if !c.release {
					free = free.Add(req.TTL)
				}
				go func() {
					for range 12 {
						time.Sleep(5 * time.Second)
						lease, _ = f.rival.Extend(f.Context(), lease)
					}
					if c.release {
						_ = f.rival.Release(f.Context(), lease)
					}
				}()
				f.pollUntilFree(b, "k")
				if late := time.Since(free); late < 0 || late > c.late {
					f.Errorf("the key was reported free after %v, want at most %v", late, c.late)
				}
				if reads, streams := f.link.requests.Load(), store.calls.Load(); reads > c.reads || streams > c.streams {
					f.Errorf("%d reads and %d streams, want at most %d and %d", reads, streams, c.reads, c.streams)
				}
				time.Sleep(2 * b.maxSilence())
				b.followers.mu.Lock()
				defer b.followers.mu.Unlock()
				if len(b.followers.byKey) > 0 {
					f.Error("the stream outlived the polls")
				}
			})
		})
	}
}

func TestOnlyPollsTrustAStream(t *testing.T) {
	run(t, func(f fixture) {
		b := f.open(&streamer{Store: f.link, mem: f.store, broken: func(ctx context.Context, _ int32) error {
			<-ctx.Done()
			return ctx.Err()
		}})
		lease := f.acquire(f.rival, "k")
		_, err := b.Inspect(asPoll(f.Context()), "k")
		f.want(err, nil)
		f.want(f.rival.Release(f.Context(), lease), nil)
		if h, err := b.Inspect(f.Context(), "k"); err != nil || h != (locker.Holding{Key: "k", Waiters: -1}) {
			f.Errorf("Inspect = %+v, %v; want a free key", h, err)
		}
	})
}

func asPoll(ctx context.Context) context.Context {
	return hint.With(ctx, func(h *hint.Call) { h.Poll = true })
}
