package checks

import (
	"cmp"
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/locker/locker"
)

// waitedChecks cover leases that are granted after a wait, and waits that are withdrawn.
var waitedChecks = []check{
	{
		name: "waited-grant",
		clause: "A lease granted after a wait is honored until Start + TTL. Its TTL is shorter than " +
			"requested only if Request.FirstTTL allows it, and only until it is extended.",
		long: true,
		run:  waitedGrant,
	},
	{
		name: "withdrawn-while-waiting",
		clause: "Release(Lease{Key, ID}) removes a waiting request from the queue, and it is never " +
			"granted.",
		run: withdrawnWhileWaiting,
	},
	{
		name: "wakeups-return",
		clause: "With Capabilities.Notifies, notifications resume after a partition and a connection " +
			"reset.",
		run: wakeUpsReturn,
	},
}

func waitedGrant(t *trial) {
	observer, _ := t.open()
	holder, _ := t.open()
	t.parallel(12, func(i int) {
		waiter, net := t.open()
		key := t.key(strconv.Itoa(i))
		held := t.acquire(holder, key, ttl(t.long))
		granted := t.queueUp(waiter, net, observer, key, 1, withFirstTTL(i/8))
		if i%2 == 0 {
			net.Delay(t.TTL/10, t.TTL/10) // delays the notification
		}
		t.pass(t.TTL * time.Duration(1+i%4) / 4) // uses up a timer that wrongly started with the wait
		t.release(holder, held)
		g := receive(t, granted, max(t.caps.Fallback+t.slack, t.freed())+t.TTL/2, "a waiter gets the key that was released")
		//nolint:staticcheck // existing backends may still honor FirstTTL
		if least := cmp.Or(t.request(key, withFirstTTL(i/8)).FirstTTL, t.TTL); g.lease.TTL < least {
			t.Errorf(Hygiene, "the lease has a TTL of %v, want at least %v", g.lease.TTL, least)
		}
		if i >= 10 {
			g.lease.TTL = t.TTL
			lease, err := waiter.Extend(t.ctx, g.lease)
			if err != nil || lease.TTL < t.TTL {
				t.Fatalf(Liveness, "extending a lease granted with FirstTTL returned %+v, %v", lease, err)
			}
			g = grant{lease, time.Now()}
		}
		t.expiresBy(observer, g.lease, g.at.Add(t.freed()))
	})
}

func withdrawnWhileWaiting(t *trial) {
	holder, _ := t.open()
	observer, _ := t.open()
	l, net := t.open()
	t.parallel(4, func(i int) {
		held := t.acquire(holder, t.key(strconv.Itoa(i)), ttl(t.long))
		req := t.request(held.Key, ttl(t.long))
		ctx, cancel := t.timeout(2 * (t.TTL + t.slack)) // a withdrawn wait need not return before its context ends
		defer cancel()
		answer := make(chan error, 1)
		before := t.beforeWait(observer, held.Key, l, net)
		t.spawn(func() { _, err := l.Acquire(ctx, req); answer <- err })
		t.waiting(observer, held.Key, 1, before)
		if err := l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}); err != nil {
			t.Errorf(Liveness, "withdrawing a waiting request: %v", err)
		}
		t.waiting(observer, held.Key, 0)
		t.release(holder, held)
		t.withdrawn(observer, held.Key)
		if err := receive(t, answer, 3*(t.TTL+t.slack), "a wait that was withdrawn ends with its context"); err == nil || errors.Is(err, locker.ErrLost) {
			t.Errorf(Hygiene, "a withdrawn Acquire returned %v, want an error other than ErrLost", err)
		}
		t.withdrawn(observer, held.Key)
	})
}

// wakeUpsReturn breaks a waiter's connections while a notification is in flight. Later handoffs
// must become prompt again.
func wakeUpsReturn(t *trial) {
	if !t.caps.Notifies {
		t.Skipf(pollsOnly)
	}
	holder, _ := t.open()
	observer, _ := t.open()
	waiter, net := t.open()
	lease := t.acquire(holder, t.key("before"), ttl(t.long))
	ctx, giveUp := context.WithCancel(t.ctx)
	defer giveUp()
	before, ended := t.beforeWait(observer, lease.Key, waiter, net), make(chan struct{})
	t.spawn(func() {
		defer close(ended)
		_, _ = waiter.Acquire(ctx, t.request(lease.Key)) // the reset may end it
	})
	t.waiting(observer, lease.Key, 1, before)
	net.Cut()
	t.release(holder, lease)
	t.pass(t.slack / 10)
	net.Reset()
	net.Heal()
	giveUp()
	_ = receive(t, ended, t.TTL+t.slack, "a wait ends with its context")
	t.handoffsRecover(holder, observer, waiter, net, 5*max(t.TTL, t.caps.Fallback)+t.slack, "the network healed")
}

// handoffsRecover verifies that the waiter, whose Network is net, is notified of releases again within
// timeout of an event.
func (t *trial) handoffsRecover(holder, observer, waiter locker.Locker, net *Network, timeout time.Duration, event string) {
	const inACheck = 3
	atOnce := 3*t.rtt + t.slack
	took := func() time.Duration {
		lease := t.acquire(holder, t.key("after"), ttl(t.long))
		before, granted := asked(net), make(chan grant, 1)
		t.spawn(func() {
			for t.ctx.Err() == nil { // each connection of a pool may fail once after a reset
				req := t.request(lease.Key)
				lease, err := waiter.Acquire(t.ctx, req)
				if err == nil {
					granted <- grant{lease, time.Now()}
					return
				}
				_ = waiter.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID})
			}
		})
		t.waiting(observer, lease.Key, 1, before)
		released := time.Now()
		t.release(holder, lease)
		g := receive(t, granted, max(t.caps.Fallback+t.slack, t.freed()), "a waiter gets the key that was released")
		t.release(waiter, g.lease)
		return g.at.Sub(released)
	}
	for begun, good := time.Now(), 0; good < inACheck; {
		last := took()
		if good++; last > atOnce {
			good = 0
		}
		if good == 0 && time.Since(begun) > timeout {
			t.Fatalf(Liveness, "%v after %s, a handoff still takes %v: is the waiter notified again?", timeout, event, last)
		}
	}
}
