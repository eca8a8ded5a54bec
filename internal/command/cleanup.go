package command

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/pace"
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
	if req.Validate() == nil {
		r.used.set.Store(req.Key, nil)
	}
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

// parallelRemovals is how many keys are removed at a time.
const parallelRemovals = 8

// forgetter is a backend that keeps a record of a released lock, and can delete it.
type forgetter interface {
	Forget(ctx context.Context, key string) error
}

// removeAsChecksEnd removes the keys of each finished check in the background, so that the server never
// has many at once. What it cannot remove is left for the last call of remove.
func (u *usedKeys) removeAsChecksEnd(ctx context.Context, admin locker.Locker) (finished func(check string), stop func()) {
	checks := make(chan string, conformance.Count())
	var remover sync.WaitGroup
	remover.Go(func() {
		for check := range checks {
			if u.remove(ctx, admin, "conformance/"+check+"/") != nil {
				return
			}
		}
	})
	return func(check string) { checks <- check }, func() {
		close(checks)
		remover.Wait()
	}
}

// remove deletes the keys with the prefix, even if ctx is canceled. It gives up after an outage, and
// returns the first error.
func (u *usedKeys) remove(ctx context.Context, admin locker.Locker, prefix string) error {
	breaker, ok := locker.As[locker.Breaker](admin)
	if !ok {
		return nil
	}
	ctx, giveUp := context.WithCancel(context.WithoutCancel(ctx))
	defer giveUp()
	var first error
	var failed sync.Once
	var removals sync.WaitGroup
	places := make(chan struct{}, parallelRemovals)
	for key := range u.set.Range {
		if !strings.HasPrefix(key.(string), prefix) {
			continue
		}
		places <- struct{}{}
		removals.Go(func() {
			defer func() { <-places }()
			err := removeKey(ctx, admin, breaker, key.(string))
			if err == nil {
				u.set.Delete(key)
				return
			}
			failed.Do(func() { first = err })
			if isOutage(err) || errors.Is(err, context.DeadlineExceeded) {
				giveUp()
			}
		})
	}
	removals.Wait()
	return first
}

// removeKey frees a key and deletes its record.
func removeKey(ctx context.Context, admin locker.Locker, breaker locker.Breaker, key string) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout+admin.Capabilities().Expiry)
	defer cancel()
	// Most keys are free, and then one call is enough.
	if err := forget(ctx, admin, key); !errors.Is(err, locker.ErrHeld) && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	h, err := inspect(ctx, admin, key)
	if err == nil { // for an expired lock, this removes the state file
		err = breaker.Break(ctx, h.Holding)
	}
	if err != nil && !errors.Is(err, locker.ErrLost) {
		return err
	}
	return forgetOnceFree(ctx, admin, key)
}

// forgetOnceFree deletes a key's record, if the backend keeps any that it can delete. It waits for killed
// waiters, which stay in the queue for a few seconds.
func forgetOnceFree(ctx context.Context, admin locker.Locker, key string) error {
	for {
		err := forget(ctx, admin, key)
		if errors.Is(err, errors.ErrUnsupported) {
			return nil
		}
		if !errors.Is(err, locker.ErrHeld) || !pace.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// errKept is the error of a removal that the account may not make. The key is free all the same.
var errKept = errors.New("the records of released locks remain")

func forget(ctx context.Context, l locker.Locker, key string) error {
	server, ok := locker.As[forgetter](l)
	if !ok {
		return errors.ErrUnsupported
	}
	err := server.Forget(ctx, key)
	if errors.Is(err, locker.ErrRefused) && !isOutage(err) {
		return fmt.Errorf("%w: %w", errKept, err)
	}
	return err
}
