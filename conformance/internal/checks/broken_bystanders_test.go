package checks

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
)

// sharedExpiry is the leases of all of a suite's Lockers, on a server that has one expiry for each key.
type sharedExpiry struct{ readerSet }

const plantedExpiry = 500 * time.Millisecond

// set gives every lease on key the TTL d.
func (s *sharedExpiry) set(ctx context.Context, f *faulty, key string, d time.Duration) {
	setExpiry(context.WithoutCancel(ctx), f, &s.readerSet, key, d)
}

// record makes f note its grants.
func (s *sharedExpiry) record(f *faulty) {
	acquire := f.acquire
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := acquire(ctx, req)
		if err == nil {
			s.put(req.ID, lease)
		}
		return lease, err
	}
}

// sharesExpiry returns a fault that knows every lease.
func sharesExpiry(broken func(*faulty, *sharedExpiry)) func() fault {
	return func() fault {
		s := new(sharedExpiry)
		return func(f *faulty) {
			broken(f, s)
			s.record(f)
		}
	}
}

// afterAcquire sets the expiry after each Acquire that matches.
func afterAcquire(matches func(locker.Request, error) bool) func() fault {
	return sharesExpiry(func(f *faulty, s *sharedExpiry) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			lease, err := f.Locker.Acquire(ctx, req)
			if req.TTL < longTTL && matches(req, err) {
				s.set(ctx, f, req.Key, req.TTL)
			}
			return lease, err
		}
	})
}

// waiterOwnsExpiry lets a waiter keep the key alive with its own place. One that gives up restores the
// expiry, so only a death shows the bug.
func waiterOwnsExpiry(shared bool) func() fault {
	return sharesExpiry(func(f *faulty, s *sharedExpiry) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			if req.NoWait || req.Shared != shared {
				return f.Locker.Acquire(ctx, req)
			}
			waiting, stop := context.WithCancel(ctx)
			stopped := make(chan struct{})
			setExpiry(waiting, f, &s.readerSet, req.Key, req.TTL)
			go func() {
				defer close(stopped)
				for sometimes(waiting, req.TTL/10, req.TTL/5) {
					setExpiry(waiting, f, &s.readerSet, req.Key, req.TTL)
				}
			}()
			lease, err := f.Locker.Acquire(ctx, req)
			stop()
			<-stopped
			s.set(ctx, f, req.Key, longTTL)
			return lease, err
		}
	})
}

func waitSetsExpiry(f *faulty, s *sharedExpiry) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if !req.NoWait {
			s.set(ctx, f, req.Key, req.TTL)
		}
		return f.Locker.Acquire(ctx, req)
	}
}

func releaseKeepsShortest(f *faulty, s *sharedExpiry) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		err := f.Locker.Release(ctx, lease)
		for _, other := range s.of(lease.Key) {
			if left := remaining(other); err == nil && left > locker.MinTTL && left <= plantedExpiry {
				s.set(ctx, f, lease.Key, left)
			}
		}
		return err
	}
}

func staleReleaseSetsExpiry(f *faulty, s *sharedExpiry) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		err := f.Locker.Release(ctx, lease)
		if errors.Is(err, locker.ErrLost) {
			s.set(ctx, f, lease.Key, plantedExpiry)
		}
		return err
	}
}

func staleRenewalSetsExpiry(f *faulty, s *sharedExpiry) {
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		renewed, err := f.Locker.Extend(ctx, lease)
		if errors.Is(err, locker.ErrLost) {
			s.set(ctx, f, lease.Key, lease.TTL)
		}
		return renewed, err
	}
}

// inspectionSetsExpiry is an Inspector that tidies up with a short expiry.
type inspectionSetsExpiry struct {
	*faulty
	expiry *sharedExpiry
}

func (l inspectionSetsExpiry) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	l.expiry.set(ctx, l.faulty, key, plantedExpiry)
	return locker.Holding{}, errors.ErrUnsupported
}

func refusedTry(req locker.Request, err error) bool { return req.NoWait && !req.Shared && err != nil }

func refusedReader(req locker.Request, err error) bool { return req.NoWait && req.Shared && err != nil }
func grantedReader(req locker.Request, err error) bool { return req.Shared && err == nil }
func failedWait(req locker.Request, err error) bool    { return !req.NoWait && err != nil }

func TestShortenedLeasesAreCaught(t *testing.T) {
	writer, reader := []string{"dead-waiter"}, []string{"readers-expiry"}
	both := []string{"dead-waiter", "readers-expiry"}
	// Each name is the start of those of the cases that the bug fails.
	for _, broken := range []faultyLocker{
		{name: "a refused try", checks: both, server: afterAcquire(refusedTry)},
		{name: "a refused reader", checks: writer, server: afterAcquire(refusedReader)},
		{name: "a wait", checks: both, server: sharesExpiry(waitSetsExpiry)},
		{name: "a wait that gives up", checks: both, client: afterAcquire(failedWait)},
		{name: "a waiter that dies", checks: both, client: waiterOwnsExpiry(false)},
		{name: "a waiting reader that dies", checks: writer, client: waiterOwnsExpiry(true)},
		{name: "a reader", checks: reader, server: afterAcquire(grantedReader)},
		{name: "a reader that leaves", checks: reader, server: sharesExpiry(releaseKeepsShortest)},
		{name: "a stale release", checks: both, server: sharesExpiry(staleReleaseSetsExpiry)},
		{name: "a stale renewal", checks: both, server: sharesExpiry(staleRenewalSetsExpiry)},
	} {
		for _, check := range broken.checks {
			t.Run(check+"/"+broken.name, func(t *testing.T) {
				onFakeClock(t, func(t *testing.T) {
					saw(t, runNamed(t, broken.harness(t), check), Failed, "[exclusion]", "after "+broken.name)
				})
			})
		}
	}
}

func TestInspectionThatShortensIsCaught(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{}.harness(t)
		open, expiry := h.Open, new(sharedExpiry)
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return inspectionSetsExpiry{with(l, net, expiry.record).(*faulty), expiry}, err
		}
		saw(t, runNamed(t, h, "dead-waiter"), Failed, "[exclusion]", "after an inspection")
	})
}

// releaseDropsQueue frees the key that has the name of the released key's queue.
func releaseDropsQueue(f *faulty, s *sharedExpiry) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		for _, other := range s.of(lease.Key + ":queue") {
			_ = f.Locker.Release(ctx, other) // it may have ended
		}
		return f.Locker.Release(ctx, lease)
	}
}

func TestKeyThatIsAnothersRecordIsAFaultOfExclusion(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{server: sharesExpiry(releaseDropsQueue)}.harness(t)
		saw(t, runNamed(t, h, "keys-are-independent"), Failed, "[exclusion]", "k:queue")
	})
}
