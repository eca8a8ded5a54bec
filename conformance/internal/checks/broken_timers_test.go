package checks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// limitsExtend makes the server grant no more than limit returns, given the TTL of the lease's grant. If
// echoes is set, Extend returns the TTL that it was asked for all the same.
func limitsExtend(limit func(granted time.Duration) time.Duration, echoes bool) fault {
	return func(f *faulty) {
		grants := new(leases)
		grants.remember(f)
		f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
			asked := lease.TTL
			if grant, ok := grants.get(lease.Key); ok {
				lease.TTL = min(asked, limit(grant.TTL))
			}
			renewed, err := f.Locker.Extend(ctx, lease)
			if echoes {
				renewed.TTL = asked
			}
			return renewed, err
		}
	}
}

func ttlOfTheGrant(granted time.Duration) time.Duration { return granted }

func anHour(time.Duration) time.Duration { return time.Hour }

// refusesLongerTTL fails an Extend that asks for more than the TTL of the grant.
func refusesLongerTTL(f *faulty) {
	grants := new(leases)
	grants.remember(f)
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		if grant, ok := grants.get(lease.Key); ok && lease.TTL > grant.TTL {
			return locker.Lease{}, &locker.Error{Backend: "fixed", Op: "extend", Err: errors.New("the TTL cannot change")}
		}
		return f.Locker.Extend(ctx, lease)
	}
}

// batchesEchoTTL has a correct Extend. Its batches keep a short TTL, and return the one that was asked for.
type batchesEchoTTL struct{ locker.Locker }

func (batchesEchoTTL) BatchLimit(locker.Locker) int { return 1 }

func (b batchesEchoTTL) ExtendBatch(ctx context.Context, batch []locker.Lease) []locker.ExtendResult {
	lease := batch[0]
	lease.TTL = memory().TTL
	lease, err := b.Extend(ctx, lease)
	lease.TTL = batch[0].TTL
	return []locker.ExtendResult{{Lease: lease, Err: err}}
}

func TestBatchThatEchoesALongerTTLIsCaught(t *testing.T) {
	checkRemote(t, func() Harness {
		h := memory()
		open := h.Open
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return batchesEchoTTL{l}, err
		}
		return h
	}, "ttl-per-call", Failed, `ExtendBatch, longer" (token`, "before its TTL")
}

// waiterSession is a server on which a waiter has a session, as with etcd's Mutex. The session is renewed
// during the wait, and its timer then frees the lock.
type waiterSession struct {
	renewalsPerTTL int
	expiry         time.Duration // by how much the server outlasts each timer
	startsLate     bool          // the bug: Start is the end of the wait, and not the last renewal
}

// keepAlive renews a session through the Network, from a random point in its period, until stop is called.
// That returns the time of the last renewal.
func (s waiterSession) keepAlive(f *faulty, req locker.Request) (stop func() time.Time) {
	ctx, cancel := context.WithCancel(context.Background())
	period, renewed := req.TTL/time.Duration(s.renewalsPerTTL), time.Now()
	var renewing sync.WaitGroup
	renewing.Go(func() {
		for delay := rand.N(period); pace.Sleep(ctx, delay); delay = period {
			renewed = time.Now()
			_ = f.net.Wrap(f.Locker).Release(ctx, locker.Lease{Key: req.Key, ID: "keepalive"}) // changes nothing
		}
	})
	return func() time.Time {
		cancel()
		renewing.Wait()
		return renewed
	}
}

func (s waiterSession) fault(f *faulty) {
	var timers sync.Map // by ID
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if req.NoWait {
			return f.Locker.Acquire(ctx, req)
		}
		stop, ttl := s.keepAlive(f, req), req.TTL
		req.TTL += s.expiry // so that only the session's timer counts
		lease, err := f.Locker.Acquire(ctx, req)
		renewed := stop()
		if err != nil {
			return lease, err
		}
		granted := lease
		free := func() { _ = f.Locker.Release(context.Background(), granted) }
		timers.Store(lease.ID, time.AfterFunc(time.Until(renewed.Add(req.TTL)), free))
		lease.TTL, lease.Start = ttl, renewed
		if s.startsLate {
			lease.Start = time.Now()
		}
		return lease, nil
	}
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		if timer, ok := timers.Load(lease.ID); ok {
			timer.(*time.Timer).Stop()
		}
		return f.Locker.Extend(ctx, lease)
	}
}

func (s waiterSession) harness(t *testing.T) func() Harness {
	return func() Harness {
		declare := func(caps *locker.Capabilities) { caps.Expiry = s.expiry }
		h := faultyLocker{server: always(s.fault), promises: declare}.harness(t)
		h.TTL = time.Second
		return h
	}
}

// With a TTL of a second, no session is ever as old as these values of Expiry.
func TestStartAfterARenewedWaitIsCaught(t *testing.T) {
	expiries := []time.Duration{time.Second / 2}
	if servertest.RunsLong(t) {
		expiries = append(expiries, maxOverstay)
	}
	for _, expiry := range expiries {
		for _, renewals := range []int{2, 3, 4} {
			t.Run(fmt.Sprintf("%v/%d renewals", expiry, renewals), func(t *testing.T) {
				s := waiterSession{renewalsPerTTL: renewals, expiry: expiry}
				checkRemote(t, s.harness(t), "waited-grant", Passed)
				s.startsLate = true
				checkRemote(t, s.harness(t), "waited-grant", Failed, "before its TTL")
			})
		}
	}
}

func TestWaitedGrantWithALongExpiryIsReportedAsUnchecked(t *testing.T) {
	servertest.Long(t)
	s := waiterSession{renewalsPerTTL: 3, expiry: maxOverstay + time.Second}
	checkRemote(t, s.harness(t), "waited-grant", Skipped, "Expiry is 6")
}
