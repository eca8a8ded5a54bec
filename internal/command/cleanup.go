package command

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/locker/locker"
)

// usedKeys is the set of keys that the conformance suite has requested.
type usedKeys struct{ set sync.Map }

// keyRecorder is a Locker that records the requested keys.
type keyRecorder struct {
	locker.Locker
	used *usedKeys
}

func (r keyRecorder) Unwrap() locker.Locker { return r.Locker }

func (r keyRecorder) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	r.used.set.Store(req.Key, nil)
	return r.Locker.Acquire(ctx, req)
}

// RefusesFor lets the suite check the backend's refusals.
func (r keyRecorder) RefusesFor(l locker.Locker) bool {
	refuser, ok := r.Locker.(locker.Refuser)
	outermost, _ := l.(keyRecorder)
	return ok && outermost.used == r.used && refuser.RefusesFor(r.Locker)
}

// BatchLimit lets a Client batch its renewals, as it would without the recorder.
func (r keyRecorder) BatchLimit(l locker.Locker) int {
	batcher, ok := locker.As[locker.BatchExtender](r.Locker)
	if outermost, _ := l.(keyRecorder); !ok || outermost.used != r.used {
		return 0
	}
	return batcher.BatchLimit(r.Locker)
}

func (r keyRecorder) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	batcher, _ := locker.As[locker.BatchExtender](r.Locker)
	return batcher.ExtendBatch(ctx, leases)
}

// remove deletes what the suite has left to expire, even if ctx is canceled.
func (u *usedKeys) remove(ctx context.Context, admin locker.Locker) error {
	breaker, ok := locker.As[locker.Breaker](admin)
	if !ok {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), serverTimeout)
	defer cancel()
	var first error
	for key := range u.set.Range {
		h, err := inspect(ctx, admin, key.(string))
		if err == nil { // for an expired lock, this removes the state file
			err = breaker.Break(ctx, h.Holding)
		}
		if err == nil || errors.Is(err, locker.ErrLost) {
			err = forget(ctx, admin, key.(string))
		}
		if first == nil {
			first = err
		}
	}
	return first
}

// forget deletes the record that a server such as Redis keeps of a released lock. It waits for
// killed waiters, which stay in the queue for a few seconds.
func forget(ctx context.Context, l locker.Locker, key string) error {
	server, ok := locker.As[interface {
		Forget(ctx context.Context, key string) error
	}](l)
	if !ok {
		return nil
	}
	for {
		err := server.Forget(ctx, key)
		if !errors.Is(err, locker.ErrHeld) || !sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}
