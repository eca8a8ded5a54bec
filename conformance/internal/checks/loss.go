package checks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

var lossChecks = []check{
	{
		name:   "lost-before-freed",
		clause: "If renewal fails, the lock is reported lost before another client can acquire it.",
		long:   true,
		run:    lostBeforeFreed,
	},
	{
		name: "hang",
		clause: "If the server hangs, renewal is retried, and the lock is reported lost before " +
			"another client can acquire it.",
		run: hang,
	},
	{
		name: "evicted",
		clause: "A revoked lock is reported lost promptly, or by its deadline during a partition. " +
			"Renewal does not restore it.",
		needs: needExpire,
		run:   evicted,
	},
	{
		name: "evicted-by-reset",
		clause: "With EarlyFreeDisconnect, a lock is reported lost after its connection is reset. " +
			"Renewal does not restore it.",
		run: evictedByReset,
	},
	{
		name:   "healthy-after-loss",
		clause: "A Client that lost a lock in a partition works normally once the network heals.",
		long:   true,
		run:    healthyAfterLoss,
	},
	{
		name: "quiet-after-release",
		clause: "No request mentions a lock after Release returns. In a leaderless cluster, the release " +
			"has one more round trip and a scheduling delay to reach the last members. A Release that " +
			"races with a renewal succeeds and leaves nothing behind.",
		run: quietAfterRelease,
	},
	{
		name: "release-while-down",
		clause: "During a partition, Release times out with an error other than ErrLost, and the lock " +
			"expires.",
		run: releaseWhileDown,
	},
	{
		name:   "locks-are-not-forgotten",
		clause: "Each of a Client's many locks is reported lost before another client acquires it.",
		run:    locksAreNotForgotten,
	},
}

func lostBeforeFreed(t *trial) {
	observer, _ := t.open()
	late := make([]time.Duration, 10)
	t.parallel(len(late), func(i int) {
		client, _, net := t.spied()
		lose := func(key string) (lock *watched, granted time.Time) {
			lock = t.hold(client, t.key(key))
			t.pass(t.TTL/3 + rand.N(t.TTL/3)) // a random point in the renewal cycle
			net.Cut()
			_, granted = t.takeOver(observer, lock, time.Now().Add(t.freed()))
			return lock, granted
		}
		t.reportedLost(lose(fmt.Sprintf("%d/asks", i)))
		t.reconnect(client, net)
		late[i] = t.expired(lose(fmt.Sprintf("%d/waits for cancellation", i)))
	})
	t.inTime(late)
}

func hang(t *trial) {
	observer, _ := t.open()
	late := make([]time.Duration, 4)
	t.parallel(len(late), func(i int) {
		client, spy, net := t.spied()
		lock := t.hold(client, t.key(strconv.Itoa(i)))
		t.pass(t.TTL/3 + rand.N(t.TTL/3)) // a random point in the renewal cycle
		net.Hang()
		tries := spy.tries.Load()
		_, granted := t.takeOver(observer, lock, time.Now().Add(t.freed()))
		late[i] = t.expired(lock, granted)
		if tries = spy.tries.Load() - tries; tries < 2 {
			t.Errorf(Liveness, "%d renewal attempts while the server hung, want at least 2", tries)
		}
	})
	t.inTime(late)
}

// eviction is a way to lose a lock before it expires.
type eviction struct {
	name      string
	reset     bool // reset the connections instead of calling Harness.Expire
	cut       bool // the holder is partitioned
	staysFree bool // nobody takes the key before the holder notices
}

func evicted(t *trial) {
	t.evict(eviction{name: "taken over"}, eviction{name: "left free", staysFree: true}, eviction{name: "cut off", cut: true})
}

func evictedByReset(t *trial) {
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0 {
		t.Skipf("a disconnect does not free the backend's locks")
	}
	l, net := t.open()
	observer, _ := t.open()
	lease := t.acquire(l, t.key("alone"), ttl(t.long))
	net.Reset()
	if !poll(t.soon(), func() bool {
		next, held := t.try(observer, lease.Key)
		if !held {
			t.release(observer, next)
		}
		return !held
	}) {
		t.Skipf("not exercised: resetting the connections did not free the lock")
	}
	t.evict(eviction{name: "taken over", reset: true}, eviction{name: "left free", reset: true, staysFree: true})
}

func (t *trial) evict(evictions ...eviction) {
	observer, _ := t.open()
	t.parallel(len(evictions), func(i int) {
		e := evictions[i]
		client, spy, net := t.spied()
		lock := t.hold(client, t.key(e.name))
		t.pass(t.TTL/3 + rand.N(t.TTL/3)) // a random point in the renewal cycle
		if e.cut {
			net.Cut()
		}
		if e.reset {
			net.Reset()
		} else {
			t.expire(spy.lease(lock.Key()))
		}

		revoked := time.Now()
		told := revoked.Add(t.soon())
		if !t.caps.ReportsLoss {
			told = told.Add(t.TTL / 3) // at the next renewal
		}
		mustBeTold := func() {
			var reason locker.Reason
			reasons := []locker.Reason{locker.ReasonTaken, locker.ReasonDisconnected}
			switch {
			case e.cut:
				reason, reasons = t.endsAtDeadline(lock), []locker.Reason{locker.ReasonExpired}
			case e.reset: // the holder may need a request to notice, and a new connection to confirm
				reason, reasons = t.endsBy(lock, lock.Deadline().Add(t.slack)), append(reasons, locker.ReasonExpired)
			default:
				reason = t.endsUnrenewed(lock, revoked, told)
			}
			if !slices.Contains(reasons, reason) {
				t.Errorf(Liveness, "%s: the lock ended with reason %q, want one of %v", e.name, reason, reasons)
			}
		}
		if e.staysFree {
			mustBeTold()
		}
		next, _ := t.freeWithin(observer, lock.Key(), time.Now(), t.soon(), ttl(t.long)) // outlives the deadline
		if next.Token <= lock.Token() {
			t.Errorf(Fencing, "%s: token %d is not greater than the revoked token %d",
				e.name, next.Token, lock.Token())
		}
		if e.reset { // only the new grant proves that the server has noticed the reset
			t.endsAtDeadline(lock)
		}
		mustBeTold()
		net.Heal()
		if err := lock.Extend(t.ctx); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Exclusion), "%s: Extend of a revoked lock returned %v, want ErrLost",
				e.name, err)
		}
		t.release(observer, next)
		t.pass(t.TTL / 2) // longer than a renewal interval
		t.mustBeFree(observer, lock.Key())
	})
}

func healthyAfterLoss(t *trial) {
	client, spy, net := t.spied()
	observer, _ := t.open()
	key := t.key("")
	first := t.hold(client, key)
	net.Cut()
	t.endsAtDeadline(first)
	net.Heal()

	ctx, cancel := context.WithTimeout(t.ctx, t.freed()+t.TTL)
	defer cancel()
	lock, err := client.Acquire(ctx, key)
	if err != nil {
		t.Fatalf(Liveness, "acquire after a loss: %v", err)
	}
	if lock.Token() <= first.Token() {
		t.Errorf(Fencing, "token %d is not greater than the lost token %d", lock.Token(), first.Token())
	}
	if err := first.Release(t.ctx); !errors.Is(err, locker.ErrLost) {
		t.Errorf(Hygiene, "Release of a lost lock: %v, want ErrLost", err)
	}
	t.staysHeld(watch(lock.Context(), lock), spy, observer)
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "release: %v", err)
	}
}

func quietAfterRelease(t *trial) {
	observer, _ := t.open()
	t.parallel(2, func(i int) {
		if i == 0 {
			t.quiet(observer)
		} else {
			t.releaseRacesHeartbeat(observer)
		}
	})
}

// quiet compares the traffic of a client that has just released a lock with that of an idle one.
func (t *trial) quiet(observer locker.Locker) {
	busy, spy, net := t.spied()
	idle, _, idleNet := t.spied()
	key := t.key("quiet")
	if err := t.hold(idle, t.key("idle")).Release(t.ctx); err != nil {
		t.Errorf(Liveness, "release: %v", err)
	}
	lock := t.hold(busy, key)
	t.eventually(t.TTL+t.slack, "the lock is renewed twice", func() bool { return spy.renewals.Load() >= 2 })
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "release: %v", err)
	}

	tries := spy.tries.Load()
	if t.Cluster.independent() {
		t.pass(t.soon()) // lets a Release that a majority has confirmed reach the other members
	}
	naming := net.Naming(key)
	t.pass(t.soon()) // lets the transport send its acknowledgments
	before, idleBefore := net.Stats(), idleNet.Stats()
	t.pass(t.TTL) // three renewal intervals
	after, idleAfter := net.Stats(), idleNet.Stats()
	if n := naming(); n > 0 {
		t.Errorf(Liveness, "%d requests mentioned the key after its release", n)
	}
	if n := spy.tries.Load() - tries; n > 0 {
		t.Errorf(Hygiene, "%d renewals after the release", n)
	}
	// Each connection may send keepalives, and one more than the other client's, which are out of step.
	keepalives := (idleAfter.Requests-idleBefore.Requests)/int64(max(1, idleAfter.Open)) + 1
	most := max(idleAfter.Requests-idleBefore.Requests+1, keepalives*int64(after.Open))
	if n := after.Requests - before.Requests; n > most {
		t.Errorf(Liveness, "%d requests (%d bytes) after the release, want the %d of an idle Locker",
			n, after.BytesUp-before.BytesUp, most)
	}
	t.mustBeFree(observer, key)
}

// releaseRacesHeartbeat releases 500 locks just as their renewal is due.
func (t *trial) releaseRacesHeartbeat(observer locker.Locker) {
	const every = 10 * time.Millisecond
	client, spy, _ := t.spied(locker.WithHeartbeat(every))
	keys := make([]string, 10)
	t.parallel(len(keys), func(i int) {
		keys[i] = t.key("race/" + strconv.Itoa(i))
		for range 50 {
			lock := t.hold(client, keys[i]) // fails if the previous round left the key held
			t.pass(every - time.Millisecond + rand.N(2*time.Millisecond))
			if err := lock.Release(t.ctx); err != nil {
				t.Errorf(Liveness, "a release that races with the heartbeat: %v", err)
			}
			if err := lock.Err(); !errors.Is(err, locker.ErrReleased) {
				t.Errorf(Liveness, "Err after a release that races with the heartbeat: %v, want ErrReleased",
					err)
			}
		}
	})
	if spy.tries.Load() == 0 {
		t.record(Skipped, "not exercised: no Release raced with a renewal")
	}
	t.pass(5 * every)
	for _, key := range keys {
		t.mustBeFree(observer, key)
	}
}

func releaseWhileDown(t *trial) {
	timeout := t.TTL / 4
	client, spy, net := t.spied(locker.WithReleaseTimeout(timeout))
	observer, _ := t.open()
	lock := t.hold(client, t.key(""))
	t.pass(t.TTL/3 + rand.N(t.TTL/3)) // a random point in the renewal cycle
	net.Cut()
	began := time.Now()
	err := lock.Release(t.ctx)
	if took := time.Since(began); took > timeout+t.slack {
		t.Errorf(Liveness, "Release during a partition took %v, want at most %v", took, timeout)
	}
	if err == nil || errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Hygiene),
			"Release during a partition returned %v, want an error other than ErrLost",
			err)
	}
	if again := lock.Release(t.ctx); !errors.Is(again, err) {
		t.Errorf(Hygiene, "the second Release returned %v, want the first one's result, %v", again, err)
	}
	tries := spy.tries.Load()
	t.freeWithin(observer, lock.Key(), began, t.freed())
	if n := spy.tries.Load() - tries; n > 0 {
		t.Errorf(Hygiene, "%d renewals after the release", n)
	}
}

func locksAreNotForgotten(t *trial) {
	client, net := t.client()
	observer, _ := t.open()
	other, _ := t.open()
	t.warmUp(client)
	// Without batches, a renewal costs about as much as a grant. Renewing the locks that were
	// granted in half a renewal interval leaves capacity for the checks that run alongside.
	granting := t.TTL / 6
	if faultnet.BatchLimit(observer) > 1 {
		granting = t.TTL
	}
	locks := make([]*watched, t.many(200))
	n := t.upTo(len(locks), granting, func(i int) { locks[i] = t.hold(client, t.key(strconv.Itoa(i))) })
	locks = locks[:n]
	t.Logf("%d locks", n)
	t.pass(t.TTL/3 + rand.N(t.TTL/3))

	net.Cut()
	cut := time.Now()
	leases := make([]locker.Lease, len(locks))
	t.parallel(len(locks), func(i int) { // roughly in the order of their deadlines
		lease, granted := t.takeOver(observer, locks[i], cut.Add(t.freed()), ttl(max(t.long, 4*t.TTL)))
		t.reportedLost(locks[i], granted)
		// Other checks measure promptness. This one verifies that every timer fires.
		t.endsBy(locks[i], granted.Add(t.TTL))
		leases[i] = lease
	})

	t.pass(time.Until(cut.Add(2 * t.TTL)))
	net.Heal()
	t.pass(t.TTL / 3) // the Client's delayed requests arrive
	t.parallel(len(locks), func(i int) {
		if err := locks[i].Err(); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Exclusion),
				"Lock.Err of a lost lock is %v after the partition, want ErrLost",
				err)
		}
		t.mustBeHeld(other, locks[i].Key())
		t.release(observer, leases[i])
	})
}
