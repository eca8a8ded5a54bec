package checks

import (
	"context"
	"crypto/rand"
	"errors"
	"iter"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// eachTryIsNew does not recognize a repeated request.
func eachTryIsNew() fault {
	granted := new(leases) // by the caller's ID
	inside := func(lease locker.Lease) locker.Lease {
		if known, ok := granted.get(lease.ID); ok {
			lease.ID = known.ID
		}
		return lease
	}
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			id := req.ID
			req.ID = rand.Text()
			lease, err := f.Locker.Acquire(ctx, req)
			if err == nil {
				granted.put(id, lease)
				lease.ID = id
			}
			return lease, err
		}
		f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
			fresh, err := f.Locker.Extend(ctx, inside(lease))
			fresh.ID = lease.ID
			return fresh, err
		}
		f.release = func(ctx context.Context, lease locker.Lease) error { return f.Locker.Release(ctx, inside(lease)) }
	}
}

// comesBack retries a refused request under a new ID.
func comesBack(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if err == nil || errors.Is(err, locker.ErrHeld) || ctx.Err() != nil {
			return lease, err
		}
		req.ID = rand.Text()
		return f.Locker.Acquire(ctx, req)
	}
}

// withdrawsOnlyArrivals ignores the withdrawal of a request that has not reached the server.
func withdrawsOnlyArrivals() fault {
	var arrived sync.Map
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			arrived.Store(req.ID, true)
			return f.Locker.Acquire(ctx, req)
		}
		f.release = func(ctx context.Context, lease locker.Lease) error {
			if _, ok := arrived.Load(lease.ID); !ok {
				return nil
			}
			return f.Locker.Release(ctx, lease)
		}
	}
}

// missesConcurrentWithdrawal sometimes ignores a withdrawal whose Acquire is still running, as if each
// had read a snapshot without the other's write.
func missesConcurrentWithdrawal() fault {
	const oneIn, statementTime = 20, 2 * time.Millisecond
	var running sync.Map
	var races atomic.Int64
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			running.Store(req.ID, true)
			defer running.Delete(req.ID)
			time.Sleep(statementTime)
			return f.Locker.Acquire(ctx, req)
		}
		f.release = func(ctx context.Context, lease locker.Lease) error {
			time.Sleep(statementTime / 2)
			if _, racing := running.Load(lease.ID); racing && races.Add(1)%oneIn == 0 {
				return nil
			}
			return f.Locker.Release(ctx, lease)
		}
	}
}

// dropsErrorOfWait returns an empty lease and no error when a wait times out.
func dropsErrorOfWait(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if errors.Is(err, context.DeadlineExceeded) {
			err = nil
		}
		return lease, err
	}
}

func closeWaitsForLists(f *faulty) { f.Locker = &waitsForLists{Locker: f.Locker} }

type waitsForLists struct {
	locker.Locker
	lists sync.WaitGroup
}

func (l *waitsForLists) Unwrap() locker.Locker { return l.Locker }

func (l *waitsForLists) List(ctx context.Context) iter.Seq2[locker.Holding, error] {
	return func(yield func(locker.Holding, error) bool) {
		l.lists.Add(1)
		defer l.lists.Done()
		lister, _ := locker.As[locker.Lister](l.Locker)
		lister.List(ctx)(yield)
	}
}

func (l *waitsForLists) Close() error {
	l.lists.Wait()
	return l.Locker.Close()
}

func breaksAfterClose(f *faulty) { f.Locker = lateBreaker{f.Locker} }

// lateBreaker is a Breaker that does not report that it is closed.
type lateBreaker struct{ locker.Locker }

func (l lateBreaker) Unwrap() locker.Locker { return l.Locker }

func (l lateBreaker) Break(ctx context.Context, held locker.Holding) error {
	breaker, _ := locker.As[locker.Breaker](l.Locker)
	if err := breaker.Break(ctx, held); !errors.Is(err, locker.ErrClosed) {
		return err
	}
	return nil
}

// closeWaitsForAnswers makes Close wait for the replies to renewals, however long they take.
func closeWaitsForAnswers(f *faulty) {
	var renewals sync.WaitGroup
	f.close = renewals.Wait
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		renewals.Add(1)
		defer renewals.Done()
		return f.Locker.Extend(ctx, lease)
	}
}
