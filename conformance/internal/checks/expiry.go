package checks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

var expiryChecks = []check{
	{
		name: "no-heartbeat",
		clause: "Without renewal, the lock's context is canceled within one TTL of the request. Other " +
			"clients can acquire the key soon after that, but not before.",
		run: noHeartbeat,
	},
	{
		name:   "heartbeat-holds",
		clause: "A renewed lock stays held for many TTLs and keeps its token.",
		long:   true,
		run:    heartbeatHolds,
	},
	{
		name: "blip",
		clause: "A lock survives an outage that ends before its deadline, and is renewed soon " +
			"afterwards.",
		run: blip,
	},
	{
		name: "no-resurrection",
		clause: "Extend does not restore an expired lease, even if the key is free, and Release reports the loss. " +
			"No call for that lease affects its successor, even on the same Locker.",
		run: noResurrection,
	},
	{
		name: "conservative-deadline",
		clause: "Lease.Start is read before the request is sent, so a slow reply cannot make a lease " +
			"outlast the server's lock.",
		long: true,
		run:  conservativeDeadline,
	},
	{
		name:   "early-warning",
		clause: "The WithWarning callback runs once per outage, before the lock is lost.",
		run:    earlyWarning,
	},
	{
		name: "max-hold",
		clause: "After the WithMaxHold limit, the lock is lost with ReasonMaxHold and is left to " +
			"expire.",
		run: maxHold,
	},
}

func noHeartbeat(t *trial) {
	client, net := t.client(locker.WithoutHeartbeat())
	observer, _ := t.open()
	key := t.key("")
	before := time.Now()
	err := client.Do(t.ctx, key, func(ctx context.Context, l *locker.Lock) error {
		sent, lock := time.Now(), watch(ctx, l) // the request was sent between before and now
		net.Cut()                               // so that the key expires and is not released
		next, granted := t.takeOver(observer, lock, sent.Add(t.freed()))
		if late := t.expired(lock, granted); late > t.slack {
			t.Errorf(Liveness, "the context was canceled %v after the deadline, want at most %v", late, t.slack)
		}
		if early := early(locker.Lease{Start: before, TTL: t.TTL}, granted); early > 0 {
			t.Errorf(Exclusion, "another client acquired the key %v before the TTL ended", early)
		}
		if early := before.Add(t.TTL - t.margin() - t.slack).Sub(lock.at); early > 0 {
			t.Errorf(Liveness, "the context was canceled %v too early", early)
		}
		if late := lock.Deadline().Sub(sent.Add(t.TTL + t.caps.Granularity - t.margin())); late > 0 {
			t.Errorf(Hygiene, "the lock's deadline is %v later than its TTL allows", late)
		}
		t.release(observer, next)
		net.Heal()
		t.pass(time.Until(before.Add(3 * t.TTL)))
		return nil
	})
	if lost := t.loss(err); lost.Reason != locker.ReasonExpired || !errors.Is(err, locker.ErrLost) {
		t.Errorf(Liveness, "Do returned %v, want an ErrLost with the reason %v", err, locker.ReasonExpired)
	}
}

func heartbeatHolds(t *trial) {
	// Warn as late as possible, so that a stall of the machine does not cause a warning.
	before := max(t.TTL/6-t.slack, t.TTL/50)
	client, spy, _ := t.spied(locker.WithWarning(before, func(*locker.Lock) {
		t.Errorf(Liveness, "the WithWarning callback ran on a healthy network")
	}))
	observer, _ := t.open()
	lock := t.hold(client, t.key(""))
	t.staysHeld(lock, spy, observer)
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}

// staysHeld verifies that a lock is held and renewed for six TTLs.
func (t *trial) staysHeld(lock *watched, spy *spy, observer locker.Locker) {
	token, renewals := lock.Token(), spy.renewals.Load()
	for end := time.Now().Add(6 * t.TTL); time.Now().Before(end); t.pass(t.TTL / 10) {
		t.mustBeHeld(observer, lock.Key())
		if err := lock.Err(); err != nil {
			t.Fatalf(Liveness, "the lock was lost on a healthy network: %v", err)
		}
	}
	if lock.Token() != token {
		t.Errorf(Fencing, "the token changed from %d to %d", token, lock.Token())
	}
	if renewals = spy.renewals.Load() - renewals; renewals < 12 {
		t.Errorf(Liveness, "%d renewals in six TTLs, want at least 12", renewals)
	}
}

func blip(t *trial) {
	t.parallel(2, func(i int) {
		withReset := i == 1
		if withReset && t.caps.EarlyFree&locker.EarlyFreeDisconnect != 0 {
			return // a reset frees this backend's locks
		}
		client, spy, net := t.spied()
		observer, _ := t.open()
		lock := t.hold(client, t.key(strconv.Itoa(i)))
		token := lock.Token()
		t.pass(t.TTL/3 + rand.N(t.TTL/3)) // a random point in the renewal cycle

		net.Cut()
		t.pass(t.TTL / 3) // half of what a lock can survive
		observed := make(chan struct{})
		t.spawn(func() {
			defer close(observed)
			t.mustBeHeld(observer, lock.Key())
		})
		t.wait(observed, t.TTL/10) // a slow observer must not make the outage outlast the lock
		if withReset {
			net.Reset()
		}
		renewals := spy.renewals.Load()
		net.Heal()
		t.eventually(t.TTL/3+t.slack, "the lock is renewed after a short outage", func() bool { return spy.renewals.Load() > renewals })
		t.pass(t.TTL / 2)
		<-observed
		t.mustBeHeld(observer, lock.Key())
		if lock.Token() != token {
			t.Errorf(Fencing, "the token changed from %d to %d during a short outage", token, lock.Token())
		}
		if err := lock.Release(t.ctx); err != nil {
			t.Errorf(Liveness, "Release after a short outage: %v", err)
		}
	})
}

func noResurrection(t *trial) {
	a, _ := t.open()
	observer, _ := t.open()
	t.spawn(func() { t.expiredLeasesSpareSuccessors(a, observer) })
	leases := make([]locker.Lease, 32) // many, to catch an intermittent bug
	t.parallel(len(leases), func(i int) {
		if i%2 == 0 {
			leases[i] = t.acquire(a, t.key(strconv.Itoa(i)))
		} else {
			leases[i] = t.acquire(a, t.key(strconv.Itoa(i)), noExtend)
		}
	})
	superseded := t.acquire(a, t.key("superseded"))
	t.pass(t.freed())
	// Only another grant proves that the server has expired a lease, and is not merely late.
	next, _ := t.freeWithin(observer, superseded.Key, time.Now(), t.soon())
	t.release(observer, next)
	if _, err := a.Extend(t.ctx, superseded); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Exclusion), "Extend returned %v after another client had held %q, want ErrLost",
			err, superseded.Key)
	}
	t.parallel(len(leases), func(i int) {
		for range 2 {
			if _, err := a.Extend(t.ctx, leases[i]); !errors.Is(err, locker.ErrLost) {
				t.Errorf(Liveness, "Extend of an expired lease returned %v, want ErrLost", err)
			}
			t.mustBeFree(observer, leases[i].Key)
		}
		if err := a.Release(t.ctx, leases[i]); err == nil {
			t.Errorf(Hygiene, "Release of an expired lease succeeded, want ErrLost")
		}
	})
	t.spawned.Wait()
}

// roundTrips measures how many round trips an Acquire and an Extend take. It measures time because
// a count of requests would include those that are sent in parallel.
func (t *trial) roundTrips(l locker.Locker, net *Network) (acquire, extend int) {
	t.warm(l)
	latency := t.TTL / 40
	net.Delay(latency, latency)
	acquire, extend = 8, 4 // with more trips, the safety margin could hide a late Start
	var leases []locker.Lease
	for range 2 {
		began := time.Now()
		lease := t.acquire(l, t.key("latency/"+word(8)), ttl(t.long))
		granted := time.Now()
		leases = append(leases, t.extend(l, lease))
		acquire = min(acquire, max(1, int(granted.Sub(began)/(2*latency))))
		extend = min(extend, max(1, int(time.Since(granted)/(2*latency))))
	}
	net.Heal()
	for _, lease := range leases {
		t.release(l, lease)
	}
	return acquire, extend
}

// conservativeDeadline checks the deadlines of new and renewed leases on a slow network.
func conservativeDeadline(t *trial) {
	observer, observerNet := t.open()
	acquireTrips, extendTrips := t.roundTrips(observer, observerNet)
	// An Acquire takes at most two fifths of the TTL, and an Extend one fifth.
	forAcquire, forExtend := t.TTL/5/time.Duration(max(2, acquireTrips)), t.TTL/10/time.Duration(extendTrips)
	errs := make([]error, 10) // of the renewed locks, while the network is only slow
	t.parallel(len(errs), func(i int) {
		client, _, net := t.spied()
		t.warmUp(client)
		net.Delay(forAcquire, forAcquire)
		lock := t.hold(client, t.key(strconv.Itoa(i)+"/once"), locker.WithoutHeartbeat())
		_, granted := t.takeOver(observer, lock, time.Now().Add(t.freed()))
		t.reportedLost(lock, granted)

		t.reconnect(client, net)
		lock = t.hold(client, t.key(strconv.Itoa(i)+"/renewed"))
		net.Delay(forExtend, forExtend)
		t.pass(t.TTL + rand.N(t.TTL/3))
		errs[i] = lock.Err()
		net.Cut()
		_, granted = t.takeOver(observer, lock, time.Now().Add(t.freed()))
		t.reportedLost(lock, granted)
	})
	t.mostSurvived(errs)
}

// mostSurvived verifies that fewer than half of the locks have expired on a slow network, and that none
// was lost in another way. A backend that gives up on slow replies loses all of them. A correct one can
// lose a few, because there is hardly time to repeat a request that a busy server has rolled back.
func (t *trial) mostSurvived(errs []error) {
	var expired []error
	for _, err := range errs {
		switch {
		case err == nil:
		case t.loss(err).Reason == locker.ReasonExpired:
			expired = append(expired, err)
		default:
			t.Errorf(Liveness, "a lock was lost before its deadline on a slow network: %v", err)
		}
	}
	if len(expired) == 0 {
		return
	}
	summary := fmt.Sprintf("%d of %d locks expired although Extend takes only a fifth of the TTL: %v",
		len(expired), len(errs), expired[0])
	if 2*len(expired) < len(errs) {
		t.Logf("%s", summary)
		return
	}
	t.Errorf(Liveness, "%s", summary)
}

func earlyWarning(t *trial) {
	var warnings atomic.Int64
	client, spy, net := t.spied(locker.WithWarning(t.TTL/2, func(l *locker.Lock) {
		warnings.Add(1)
		if err := l.Err(); err != nil {
			t.Errorf(Liveness, "the warning came after the loss: %v", err)
		}
	}))
	lock := t.hold(client, t.key(""))
	t.pass(t.TTL)
	if n := warnings.Load(); n != 0 {
		t.Errorf(Liveness, "%d warnings before the first outage, want 0", n)
	}

	net.Cut()
	t.eventually(t.TTL/2+t.slack, "the first outage causes a warning", func() bool { return warnings.Load() > 0 })
	renewals := spy.renewals.Load()
	net.Heal()
	t.eventually(t.TTL/3+t.slack, "the lock is renewed after the first outage", func() bool { return spy.renewals.Load() > renewals })

	net.Cut()
	cut := time.Now()
	t.endsUnrenewed(lock, cut, cut.Add(t.TTL+t.caps.Granularity+t.slack))
	if n := warnings.Load(); n != 2 {
		t.Errorf(Liveness, "%d warnings in two outages, want 2", n)
	}
}

func maxHold(t *trial) {
	client, spy, _ := t.spied()
	observer, _ := t.open()
	limit := t.TTL * 3 / 2

	before := time.Now()
	lock := t.hold(client, t.key(""), locker.WithMaxHold(limit))
	sent := time.Now()
	if reason := t.endsBy(lock, sent.Add(limit+t.slack)); reason != locker.ReasonMaxHold {
		t.Errorf(Liveness, "the lock ended with reason %q, want %q", reason, locker.ReasonMaxHold)
	}
	if lock.at.Before(before.Add(limit - t.slack)) {
		t.Errorf(Liveness, "the context was canceled %v after Acquire, want %v", lock.at.Sub(before), limit)
	}
	tries := spy.tries.Load()
	_, granted := t.takeOver(observer, lock, sent.Add(limit+t.freed()))
	t.reportedLost(lock, granted)
	if tries != spy.tries.Load() {
		t.Errorf(Liveness, "the lock was renewed after its maximum hold time")
	}

	// Release frees the key even after the maximum hold time.
	lock = t.hold(client, t.key("released"), locker.WithMaxHold(t.TTL/4))
	t.endsBy(lock, time.Now().Add(t.TTL/4+t.slack))
	if err := lock.Release(t.ctx); !errors.Is(err, locker.ErrLost) {
		t.Errorf(Hygiene, "Release after the maximum hold: %v, want ErrLost", err)
	}
	t.freeWithin(observer, lock.Key(), time.Now(), t.soon())
}
