package checks

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

var lateChecks = []check{
	{
		name:   "late-extend",
		clause: "An Extend that arrives after its lease expired does not affect the next holder.",
		long:   true,
		run:    lateExtend,
	},
	{
		name:   "late-release",
		clause: "A Release that arrives after its lease expired does not affect the next holder.",
		run:    lateRelease,
	},
	{
		name: "late-by-a-moment",
		clause: "Release and Extend check the owner and act atomically, so they do not affect the " +
			"next holder if the lease expires during the call.",
		long: true,
		run:  lateByAMoment,
	},
	{
		name:   "late-acquire",
		clause: "An Acquire that arrives after its caller has given up, or with or after its withdrawal, leaves nothing behind.",
		run:    lateAcquire,
	},
	{
		name: "slow-grant",
		clause: "If a lease expires before its reply arrives, the Client returns an error and frees " +
			"the key.",
		long: true,
		run:  slowGrant,
	},
}

// late holds back the request that send makes, lets its lease expire, and grants the key to the
// successor b. Calling land then delivers the request and returns its result.
func (t *trial) late(send func(ctx context.Context, a locker.Locker, lease locker.Lease) error, successorTTL time.Duration) (b locker.Locker, lease locker.Lease, land func() error) {
	a, net := t.open()
	b, _ = t.open()
	key := t.key("")
	old := t.acquire(a, key, ttl(2*t.TTL)) // differs from the successor's, so that a mix-up shows
	net.Hold()
	before := asked(net)
	answer := make(chan error, 1)
	t.spawn(func() { answer <- send(t.ctx, a, old) })
	t.eventually(t.soon(), "the request is sent", func() bool { return net.Stats().Requests > before.requests })
	t.pass(time.Until(old.Start.Add(old.TTL * 9 / 10)))
	next, _ := t.freeWithin(b, key, old.Start, t.TTL+t.freed(), ttl(successorTTL))
	if next.Token <= old.Token {
		t.Errorf(Fencing, "token %d is not greater than the previous token %d", next.Token, old.Token)
	}
	return b, next, func() error {
		t.land(net)
		net.Heal()
		return receive(t, answer, t.TTL+t.slack, "the delayed call returns")
	}
}

func lateExtend(t *trial) {
	var a locker.Locker
	var old locker.Lease
	b, lease, land := t.late(func(ctx context.Context, l locker.Locker, held locker.Lease) error {
		a, old = l, held
		_, err := l.Extend(ctx, held)
		return err
	}, t.TTL)
	if err := land(); err == nil {
		t.Errorf(Exclusion, "Extend succeeded after the lease had expired and another client had acquired the key")
	} else if !errors.Is(err, locker.ErrLost) {
		t.Logf("Extend returned before its reply arrived: %v", err) // the outcome is unknown
	}
	if _, err := a.Extend(t.ctx, old); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Exclusion), "a second Extend of the expired lease returned %v, want ErrLost",
			err)
	}
	observer, _ := t.open()
	t.expires(observer, lease)
	if _, err := b.Extend(t.ctx, lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Exclusion),
			"Extend of the successor's expired lease returned %v, want ErrLost",
			err)
	}
}

func lateRelease(t *trial) {
	b, lease, land := t.late(func(ctx context.Context, a locker.Locker, held locker.Lease) error {
		return a.Release(ctx, held)
	}, t.long)
	observer, _ := t.open()
	if err := land(); err == nil {
		t.Errorf(Hygiene, "Release succeeded after the lease had expired and another client had acquired the key")
	}
	t.mustBeHeld(observer, lease.Key)
	t.release(b, lease)
}

// lateByAMoment makes requests arrive just as their lease expires, while another client waits for
// the key. A slow network widens the gap in a call that checks and acts in two requests.
func lateByAMoment(t *trial) {
	way := t.TTL / 50
	l, net := t.open()
	next, _ := t.open()
	observer, _ := t.open()
	brief := max(t.TTL/4, t.caps.MinTTL)
	calls := []func(locker.Lease) error{
		func(lease locker.Lease) error { return l.Release(t.ctx, lease) },
	}
	for _, r := range renewers(l) {
		calls = append(calls, func(lease locker.Lease) error { _, err := r.Extend(t.ctx, lease); return err })
	}
	// Open the pool's connections before the network slows down. Otherwise a call can time out while
	// it waits for a login.
	t.parallel(parallelCalls, func(int) { t.release(l, t.acquire(l, t.key("warm/"+word(8)), ttl(t.long))) })
	net.Delay(way, way)

	// race plays one case. If mayQueue is set, a call that times out counts as queued, and not as a failure.
	race := func(i int, mayQueue bool) (queued bool) {
		old := t.acquire(l, t.key(strconv.Itoa(i)), ttl(brief), noExtend)
		waiting := t.request(old.Key, ttl(t.long))
		granted := make(chan locker.Lease, 1)
		t.spawn(func() {
			if lease, err := next.Acquire(t.ctx, waiting); err != nil {
				t.Errorf(Liveness, "waiting for an expiring lease: %v", err)
			} else {
				granted <- lease
			}
		})
		end := old.Start.Add(old.TTL + way) // the server's timer started one latency after Start
		arrives := end.Add(rand.N(4*way+t.caps.Expiry) - 3*way)
		t.pass(time.Until(arrives.Add(-way)))
		t.looked("make a call as its lease ended", time.Since(arrives) < way)
		call, renews := calls[i%len(calls)], i%len(calls) > 0
		inBatch := i%len(calls) > 1
		called := time.Now()
		err := call(old) // may be in time or not

		// A batch may leave retries to its caller, and a majority may not have replied in time.
		if !known(err) && (inBatch || t.Cluster.independent()) {
			err = t.answered(func() error { return call(old) })
		}
		if err == nil && renews {
			err = l.Release(t.ctx, old)
		}
		queued = mayQueue && errors.Is(err, locker.ErrUnavailable) && time.Since(called) >= old.TTL
		if err != nil && !errors.Is(err, locker.ErrLost) && !queued {
			t.Errorf(Liveness, "a call at the moment of expiry returned %v, want nil or ErrLost", err)
		}
		lease := receive(t, granted, old.TTL+max(t.caps.Fallback+t.slack, t.freed()), "the grant of a waiter behind a lease that ends")
		if renews {
			t.pass(old.TTL + t.caps.Expiry) // an Extend that hit the successor's lease would have shortened it to this
		}
		t.undisturbed(next, lease)
		t.mustBeFree(observer, lease.Key)
		return queued
	}

	// On a slow network, a small pool cannot serve all callers in time. A few callers then play all
	// cases again, so that a call which hangs for another reason is found as often.
	cases := t.many(48)
	var queued atomic.Bool
	t.parallel(cases, func(i int) {
		if !queued.Load() && race(i, true) {
			queued.Store(true)
		}
	})
	if queued.Load() {
		const fewCallers = 3
		t.Logf("calls timed out with %d callers, so the check started over with %d", parallelCalls, fewCallers)
		t.parallelBy(fewCallers, cases, func(i int) { race(cases+i, false) })
	}
}

func lateAcquire(t *trial) {
	observer, _ := t.open()
	parts := []func(){
		func() { t.lateWithdrawn(observer) },
		func() { t.lateOrphan(observer) },
		func() { t.lateOvertaken(observer, false) },
		func() { t.lateOvertaken(observer, true) },
		func() { t.lateCrossed(observer) },
	}
	t.parallel(len(parts), func(i int) { parts[i]() })
}

// lateCrossed lets Acquires race with their withdrawals inside the server. Each may then miss the other's write.
func (t *trial) lateCrossed(observer locker.Locker) {
	const races = 200
	l, net := t.open()
	t.warm(l)
	deadline := time.Now().Add(2 * t.TTL)
	for n := 0; n < t.many(races) && t.hasTime(deadline) && !t.failed(); n++ {
		req := t.request(t.key("crossed/"+word(8)), noWait, ttl(t.long))
		lease, granted := t.cross(l, net, req)
		if !granted {
			t.freesUp(observer, req.Key)
			continue
		}
		// A rival's grant would look like an overlap with this lease, so a renewal asks instead.
		ended := poll(t.freed(), func() bool {
			_, err := l.Extend(t.ctx, lease)
			return err != nil
		})
		if !ended {
			t.Errorf(Hygiene, "%q is still held after its withdrawal, which reached the server together with its Acquire", req.Key)
		}
		_ = l.Release(t.ctx, lease) // it should have ended already
	}
}

// cross delivers an Acquire together with its withdrawal, and waits for both.
func (t *trial) cross(l locker.Locker, net *Network, req locker.Request) (lease locker.Lease, granted bool) {
	send := func(call func() error) <-chan error {
		before := net.Stats().Requests
		result := make(chan error, 1)
		t.spawn(func() { result <- call() })
		poll(t.slack/5, func() bool { return net.Stats().Requests > before }) // or it waits in the client
		return result
	}
	withdraw := func() error { return l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) }
	net.Hold()
	acquired := send(func() (err error) {
		lease, err = l.Acquire(t.ctx, req)
		return err
	})
	withdrawn := send(withdraw)
	net.Heal()
	granted = receive(t, acquired, t.TTL+t.slack, "a withdrawn Acquire returns") == nil
	if err := receive(t, withdrawn, t.TTL+t.slack, "a withdrawal returns"); !known(err) {
		_ = t.answered(withdraw) // the caller looks at its effect
	}
	return lease, granted
}

// lateOvertaken delays each request of an Acquire in turn, until after its withdrawal. If used is set,
// the key has been held before.
func (t *trial) lateOvertaken(observer locker.Locker, used bool) {
	l, net := t.open()
	for n, paused := 1, true; paused && n <= maxRequests; n++ {
		t.warm(l)
		req := t.request(t.key("overtaken/"+word(8)), noWait, ttl(t.long))
		if used {
			t.release(observer, t.acquire(observer, req.Key, ttl(t.long)))
		}
		paused = t.overtake(l, net, req, n)
		lease, _ := t.freeWithin(observer, req.Key, time.Now(), 2*t.soon(), ttl(t.long))
		t.release(observer, lease)
	}
}

// overtake pauses an Acquire before its n-th request, cancels and withdraws it, and then delivers that
// request. It reports whether the call got that far.
func (t *trial) overtake(l locker.Locker, net *Network, req locker.Request, n int) (paused bool) {
	poll(t.slack, func() bool { return t.still(net) })
	net.Hold()
	running, cancel := context.WithCancel(t.ctx)
	defer cancel()
	undo := make(chan locker.Lease, 1)
	t.spawn(func() {
		defer cancel()
		lease, err := l.Acquire(running, req)
		if err != nil {
			lease = locker.Lease{Key: req.Key, ID: req.ID}
		}
		undo <- lease
	})
	paused = t.stepTo(running, net, n)
	cancel()
	net.Overtake()
	lease := receive(t, undo, t.TTL+t.slack, "a canceled Acquire returns")

	released := make(chan error, 1)
	t.spawn(func() { released <- l.Release(t.ctx, lease) })
	poll(4*t.rtt+t.slack/5, func() bool { return len(released) > 0 }) // or it waits behind the request
	net.Heal()
	err := receive(t, released, t.TTL+t.slack, "a withdrawal returns")
	if !known(err) {
		err = t.answered(func() error { return l.Release(t.ctx, lease) })
	}
	if err != nil {
		t.Errorf(Liveness, "withdrawing a delayed request: %v", err)
	}
	poll(t.slack, func() bool { return t.still(net) }) // the delayed request arrives
	return paused
}

// lateWithdrawn delays a Client's request together with its withdrawal.
func (t *trial) lateWithdrawn(observer locker.Locker) {
	client, spy, net := t.spied(locker.WithTTL(t.long)) // so that a stray grant would not expire
	key := t.key("withdrawn")
	t.warmUp(client)
	released := spy.releases.Load()
	net.Hold()
	if _, err := client.Acquire(t.ctx, key, locker.WithWait(t.slack)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf(Liveness, "Acquire with its request held back returned %v, want DeadlineExceeded", err)
	}
	poll(t.soon(), func() bool { return spy.releases.Load() > released }) // not needed after ErrRefused
	t.land(net)
	net.Heal()
	lease, _ := t.freeWithin(observer, key, time.Now(), 2*t.soon()) // the withdrawal may need a new connection
	t.release(observer, lease)
	if n := spy.tries.Load(); n > 0 {
		t.Errorf(Hygiene, "%d renewals after a failed Acquire", n)
	}
}

// lateOrphan delays the request of a caller that never withdraws it.
func (t *trial) lateOrphan(observer locker.Locker) {
	a, net := t.open()
	key := t.key("orphan")
	t.warm(a)
	net.Hold()
	ctx, cancel := context.WithTimeout(t.ctx, t.slack)
	defer cancel()
	if _, err := a.Acquire(ctx, t.request(key)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf(Liveness, "Acquire with its request held back returned %v, want DeadlineExceeded", err)
	}
	t.land(net)
	lease, _ := t.freeWithin(observer, key, time.Now(), t.freed())
	t.release(observer, lease)
}

// land delivers the requests that net holds back.
func (t *trial) land(net *Network) {
	ctx, cancel := t.timeout(t.TTL / 3)
	defer cancel()
	if err := net.Land(ctx); err != nil { // they may have been keepalives
		t.Logf("the server did not reply to the delayed packets")
	}
}

func slowGrant(t *trial) {
	observer, _ := t.open()
	t.parallel(2, func(i int) {
		if i == 0 {
			t.slowAnswer(observer)
		} else {
			t.slowRequest(observer)
		}
	})
}

// slowAnswer delays a reply until its lease has expired, on the server too.
func (t *trial) slowAnswer(observer locker.Locker) {
	client, net := t.client()
	key := t.key("slow answer")
	t.warmUp(client)
	net.Delay(0, t.TTL+t.caps.Granularity)
	began := time.Now()
	lock, err := client.Acquire(t.ctx, key)
	took := time.Since(began)
	if err == nil {
		t.Errorf(Exclusion, "Acquire returned a lock with a TTL of %v from a reply that took %v; Lock.Err is %v",
			t.TTL, took, lock.Err())
		return
	}
	if errors.Is(err, locker.ErrHeld) {
		t.Errorf(Liveness, "acquire of a free key: %v", err)
	}
	if way := t.TTL + t.caps.Granularity; took > 12*way+t.slack { // a new connection takes several round trips
		t.Errorf(Liveness, "Acquire took %v to give up when each reply takes %v", took, way)
	}
	lease, _ := t.freeWithin(observer, key, time.Now(), t.freed()) // the withdrawal may need a new connection
	t.release(observer, lease)
}

// slowRequest delays a request, so that its lease is expired for the Client but new on the server.
// The key becomes free soon only if the Client releases it.
func (t *trial) slowRequest(observer locker.Locker) {
	lasting := max(t.TTL, 4*t.slack) // much longer than a release takes
	client, net := t.client(locker.WithTTL(lasting))
	key := t.key("slow request")
	t.warmUp(client)
	net.Hold()
	before := asked(net)
	answer := make(chan error, 1)
	t.spawn(func() {
		lock, err := client.Acquire(t.ctx, key)
		if err == nil { // the backend has retried in time
			err = lock.Release(t.ctx)
		}
		answer <- err
	})
	t.eventually(t.soon(), "the request is sent", func() bool { return net.Stats().Requests > before.requests })
	t.pass(lasting)
	net.Heal()
	if err := receive(t, answer, t.freed(), "the delayed call returns"); errors.Is(err, locker.ErrHeld) || errors.Is(err, locker.ErrLost) {
		t.Errorf(Liveness, "acquire of a free key: %v", err)
	}
	lease, _ := t.freeWithin(observer, key, time.Now(), 2*t.soon()) // the release may need a new connection
	t.release(observer, lease)
}
