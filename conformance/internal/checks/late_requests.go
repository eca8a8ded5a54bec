package checks

import (
	"context"
	"errors"
	"math/rand/v2"
	"strconv"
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
		clause: "An Acquire that arrives after its caller has given up leaves nothing behind.",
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

// late sends a request of A's that is held up on the way, lets A's lease expire, and returns the lease that B is
// granted meanwhile. After that land delivers the request and returns its answer.
func (t *trial) late(send func(ctx context.Context, a locker.Locker, lease locker.Lease) error) (b locker.Locker, lease locker.Lease, land func() error) {
	a, net := t.open()
	b, _ = t.open()
	key := t.key("")
	old := t.acquire(a, key, ttl(2*t.TTL)) // longer than B's, so that a mix-up shows
	net.Hold()
	before := asked(net)
	answer := make(chan error, 1)
	t.spawn(func() { answer <- send(t.ctx, a, old) })
	t.eventually(t.soon(), "the request is sent", func() bool { return net.Stats().Requests > before.requests })
	t.pass(time.Until(old.Start.Add(old.TTL * 9 / 10)))
	next, _ := t.freeWithin(b, key, old.Start, t.TTL+t.freed())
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
	})
	if err := land(); err == nil {
		t.Errorf(Exclusion, "Extend succeeded after the lease had expired and another client had acquired the key")
	} else if !errors.Is(err, locker.ErrLost) {
		t.Logf("Extend returned before its reply arrived: %v", err) // unknown; so ask again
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
	})
	observer, _ := t.open()
	if err := land(); err == nil {
		t.Errorf(Hygiene, "Release succeeded after the lease had expired and another client had acquired the key")
	}
	t.mustBeHeld(observer, lease.Key)
	t.release(b, lease)
}

// lateByAMoment lets requests arrive at about the end of their lease, when somebody waits for the key. A link that is slow
// widens the gap between a look and an act that are two requests.
func lateByAMoment(t *trial) {
	way := t.TTL / 50
	l, net := t.open()
	next, _ := t.open()
	observer, _ := t.open()
	brief := max(t.TTL/4, t.caps.MinTTL)
	calls := []func(locker.Lease) error{
		func(lease locker.Lease) error { return l.Release(t.ctx, lease) },
		func(lease locker.Lease) error { _, err := l.Extend(t.ctx, lease); return err },
	}
	net.Delay(way, way)
	t.parallel(48, func(i int) {
		old := t.acquire(l, t.key(strconv.Itoa(i)), ttl(brief), noExtend)
		waiting := t.request(old.Key, ttl(long))
		granted := make(chan locker.Lease, 1)
		t.spawn(func() {
			if lease, err := next.Acquire(t.ctx, waiting); err != nil {
				t.Errorf(Liveness, "waiting for an expiring lease: %v", err)
			} else {
				granted <- lease
			}
		})
		end := old.Start.Add(old.TTL + way) // for the server, which got the request one way later
		arrives := end.Add(rand.N(4*way+t.caps.Expiry) - 3*way)
		t.pass(time.Until(arrives.Add(-way)))
		err := calls[i%2](old)                      // it may be in time, or not
		if !known(err) && t.Cluster.independent() { // too few have answered in time
			err = t.answered(func() error { return calls[i%2](old) })
		}
		if err == nil && i%2 == 1 {
			err = l.Release(t.ctx, old)
		}
		if err != nil && !errors.Is(err, locker.ErrLost) {
			t.Errorf(Liveness, "a call at the moment of expiry returned %v, want nil or ErrLost", err)
		}
		lease := receive(t, granted, old.TTL+max(t.caps.Fallback+t.slack, t.freed()), "the grant of a waiter behind a lease that ends")
		if i%2 == 1 {
			t.pass(old.TTL + t.caps.Expiry) // an Extend that hit the successor would have shortened its lease to that
		}
		t.undisturbed(next, lease)
		t.mustBeFree(observer, lease.Key)
	})
}

func lateAcquire(t *trial) {
	observer, _ := t.open()
	t.parallel(2, func(i int) {
		if i == 0 {
			t.lateWithdrawn(observer)
		} else {
			t.lateOrphan(observer)
		}
	})
}

// lateWithdrawn is about a Client, whose withdrawal lands too.
func (t *trial) lateWithdrawn(observer locker.Locker) {
	client, spy, net := t.spied(locker.WithTTL(long)) // so that it does not end by itself
	key := t.key("withdrawn")
	t.warmUp(client)
	released := spy.releases.Load()
	net.Hold()
	if _, err := client.Acquire(t.ctx, key, locker.WithWait(t.slack)); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf(Liveness, "Acquire with its request held back returned %v, want DeadlineExceeded", err)
	}
	t.eventually(t.soon(), "the Client withdraws its request", func() bool { return spy.releases.Load() > released })
	t.land(net)
	net.Heal()
	lease, _ := t.freeWithin(observer, key, time.Now(), 2*t.soon()) // a new connection may have to be made before
	t.release(observer, lease)
	if n := spy.tries.Load(); n > 0 {
		t.Errorf(Hygiene, "%d renewals after a failed Acquire", n)
	}
}

// lateOrphan is about a caller that is not there any more to withdraw.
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

// warmUp has a Client take another lock before, so that the first that is held up or delayed of the next is its request, and not what a
// backend prepares.
func (t *trial) warmUp(client *locker.Client) {
	if err := t.hold(client, t.key("warm/"+word(8))).Release(t.ctx); err != nil {
		t.Errorf(Liveness, "release: %v", err)
	}
}

// land delivers what a link holds.
func (t *trial) land(net *Network) {
	ctx, cancel := context.WithTimeout(t.ctx, t.TTL+t.slack)
	defer cancel()
	if err := net.Land(ctx); err != nil {
		t.Fatalf(Liveness, "the server did not reply to the delayed request: %v", err)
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

// slowAnswer is about a grant that is over, at the server too, when its answer comes.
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
	if way := t.TTL + t.caps.Granularity; took > 12*way+t.slack { // a connection that must be opened takes several ways
		t.Errorf(Liveness, "Acquire took %v to give up when each reply takes %v", took, way)
	}
	lease, _ := t.freeWithin(observer, key, time.Now(), t.freed()) // what withdraws it may need a new connection
	t.release(observer, lease)
}

// slowRequest is about a grant that is over when its answer comes, but not at the server, which got the request late: the
// key is free soon only if the Client gives it back.
func (t *trial) slowRequest(observer locker.Locker) {
	lasting := max(t.TTL, 4*t.slack) // much longer than it takes to give it back
	client, net := t.client(locker.WithTTL(lasting))
	key := t.key("slow request")
	t.warmUp(client)
	net.Hold()
	before := asked(net)
	answer := make(chan error, 1)
	t.spawn(func() {
		lock, err := client.Acquire(t.ctx, key)
		if err == nil { // the backend has asked again, and in time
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
	lease, _ := t.freeWithin(observer, key, time.Now(), 2*t.soon()) // a new connection may have to be made before
	t.release(observer, lease)
}
