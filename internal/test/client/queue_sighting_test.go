package client_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

// remote is a spy whose acquires and inspections take a while to arrive.
type remote struct {
	*spy
	delay atomic.Int64
}

func newRemote(t *testing.T, delay time.Duration) (*remote, *locker.Client) {
	t.Helper()
	r := &remote{spy: newSpy(t)}
	r.delay.Store(int64(delay))
	return r, newClient(t, r)
}

func (r *remote) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := sleep(ctx, time.Duration(r.delay.Load())); err != nil {
		return locker.Lease{}, err
	}
	return r.spy.Acquire(ctx, req)
}

func (r *remote) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	r.note(call{op: "inspect"})
	if err := sleep(ctx, time.Duration(r.delay.Load())); err != nil {
		return locker.Holding{}, err
	}
	return r.next.(locker.Inspector).Inspect(ctx, key)
}

func (r *remote) InspectsFor(i locker.Inspector) bool { return i == r }

func (r *remote) InspectTokens(ctx context.Context, keys []string) (tokens []uint64, err error) {
	_, err = r.Inspect(ctx, keys[0]) // one request
	for _, key := range keys {
		holding, _ := r.next.(locker.Inspector).Inspect(ctx, key)
		tokens = append(tokens, holding.Token)
	}
	return tokens, err
}

// countHeld starts n calls that must time out, and returns how many of them match ErrHeld.
func countHeld(t *testing.T, c *locker.Client, n int, apart time.Duration, opts ...locker.Option) int {
	t.Helper()
	var held atomic.Int32
	var calls sync.WaitGroup
	for range n {
		calls.Go(func() {
			_, err := c.Acquire(t.Context(), "k", opts...)
			matches(t, err, context.DeadlineExceeded)
			if errors.Is(err, locker.ErrHeld) {
				held.Add(1)
			}
		})
		time.Sleep(apart)
	}
	calls.Wait()
	return int(held.Load())
}

func TestQueuedWaitsMatchErrHeld(t *testing.T) {
	const ms = time.Millisecond
	for name, test := range map[string]struct {
		calls, maxInspections int
		apart, delay, wait    time.Duration
		behindStandby         bool
	}{
		"alone":            {calls: 1, delay: ms, wait: 3000 * ms},
		"at-once":          {calls: 200, delay: ms, wait: 3000 * ms, maxInspections: 1},
		"brief":            {calls: 20, delay: ms, wait: 20 * ms, maxInspections: 1},
		"slow-server":      {calls: 20, delay: 1800 * ms, wait: 5000 * ms, maxInspections: 1},
		"steady":           {calls: 400, apart: 50 * ms, delay: 80 * ms, wait: 3000 * ms, maxInspections: 20},
		"behind-a-standby": {calls: 20, delay: ms, wait: time.Minute, maxInspections: 1, behindStandby: true},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r, c := newRemote(t, test.delay)
				acquire(t, newClient(t, r.store.Locker()))
				if test.behindStandby {
					go func() { _, _ = c.Acquire(t.Context(), "k") }()
					synctest.Wait()
				}
				equal(t, "calls that match ErrHeld", countHeld(t, c, test.calls, test.apart, locker.WithWait(test.wait)), test.calls)
				if inspections := len(r.seen("inspect")); inspections > test.maxInspections {
					t.Errorf("the key was inspected %d times, want at most %d", inspections, test.maxInspections)
				}
			})
		})
	}
}

func TestQueuedWaitsNeedEvidence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, c := newRemote(t, time.Millisecond)
		acquire(t, newClient(t, r.store.Locker()))
		go func() { _, _ = c.Acquire(t.Context(), "k") }() // keeps the key's queue
		synctest.Wait()
		wait := locker.WithWait(500 * time.Millisecond)
		equal(t, "held while the server replies", countHeld(t, c, 20, 0, wait), 20)
		r.delay.Store(int64(time.Hour))
		equal(t, "held while it is silent", countHeld(t, c, 20, 0, wait), 0)
	})
}

func TestOldRefusalIsNoEvidence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, c := newRemote(t, time.Millisecond)
		acquire(t, newClient(t, r.store.Locker()))
		go func() { _, _ = c.Acquire(t.Context(), "k", locker.WithWait(time.Second)) }()
		time.Sleep(700 * time.Millisecond)
		r.delay.Store(int64(time.Hour))
		equal(t, "held", countHeld(t, c, 20, 0, locker.WithWait(500*time.Millisecond)), 0)
	})
}

// waitTwiceForEach makes two calls for each of n keys that are held elsewhere. All must match ErrHeld.
func waitTwiceForEach(t *testing.T, c, holder *locker.Client, n int, wait time.Duration) {
	t.Helper()
	var calls sync.WaitGroup
	for _, held := range acquireMany(t, holder, n) {
		for range 2 {
			calls.Go(func() {
				_, err := c.Acquire(t.Context(), held.Key(), locker.WithWait(wait))
				matches(t, err, locker.ErrHeld)
			})
		}
	}
	calls.Wait()
}

func TestManyKeysShareAnInspection(t *testing.T) {
	for name, test := range map[string]struct {
		keys, inspections int
		delay, wait       time.Duration
	}{
		"many":  {keys: 500, inspections: 8, delay: 80 * time.Millisecond, wait: 5 * time.Second},
		"brief": {keys: 50, inspections: 1, delay: time.Millisecond, wait: 50 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				r, c := newRemote(t, test.delay)
				waitTwiceForEach(t, c, newClient(t, r.store.Locker()), test.keys, test.wait)
				equal(t, "inspections", len(r.seen("inspect")), test.inspections)
			})
		})
	}
}

// keyByKey is a backend that has Inspect, but not InspectTokens.
type keyByKey struct {
	locker.Locker
	locker.Inspector
}

func (k keyByKey) InspectsFor(i locker.Inspector) bool { return i == k }

func TestManyKeysGetAnInspectionWithoutBatches(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, _ := newRemote(t, 2*time.Millisecond)
		waitTwiceForEach(t, newClient(t, keyByKey{r, r}), newClient(t, r.store.Locker()), 500, time.Second)
	})
}

// failingInspector loses the reply to each inspection.
type failingInspector struct{ locker.Inspector }

func (f failingInspector) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	_, _ = f.Inspector.Inspect(ctx, key)
	return locker.Holding{}, locker.ErrUnavailable
}

func TestFailingInspectionsArePaced(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, _ := newRemote(t, time.Millisecond)
		c := newClient(t, keyByKey{r, failingInspector{r}})
		var calls sync.WaitGroup
		for _, held := range acquireMany(t, newClient(t, r.store.Locker()), 500) {
			for range 2 {
				calls.Go(func() {
					_, err := c.Acquire(t.Context(), held.Key(), locker.WithWait(time.Second))
					matches(t, err, context.DeadlineExceeded)
				})
			}
		}
		calls.Wait()
		equal(t, "inspections in half a second", len(r.seen("inspect")), 20)
	})
}

// renaming inherits an Inspect that reads other keys than it locks.
type renaming struct{ *remote }

func (r renaming) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	req.Key = "tenant/" + req.Key
	return r.remote.Acquire(ctx, req)
}

func TestInheritedInspectIsNoEvidence(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, _ := newRemote(t, time.Millisecond)
		acquire(t, newClient(t, r.store.Locker()))
		r.on("acquire", always(hung))
		equal(t, "held", countHeld(t, newClient(t, renaming{r}), 20, 0, locker.WithWait(500*time.Millisecond)), 0)
	})
}

func TestReadersDoNotExplainAReadersWait(t *testing.T) {
	bubble(t, func(t *testing.T) {
		r, c := newRemote(t, time.Millisecond)
		acquire(t, newClient(t, r.store.Locker()), locker.WithShared())
		r.on("acquire", always(hung))
		equal(t, "held", countHeld(t, c, 20, 0, locker.WithShared(), locker.WithWait(500*time.Millisecond)), 0)
	})
}
