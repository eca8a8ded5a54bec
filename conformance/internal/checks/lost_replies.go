package checks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
)

// attempts is how many replies a check drops, because some may belong to keepalives.
const attempts = 5

func heldIsKnown(t *trial) {
	l, net := t.open()
	observer, _ := t.open()
	t.warm(l)
	key := t.key("")
	net.Hang()
	var asked []locker.Request
	for range 3 {
		req := t.request(key, noWait)
		asked = append(asked, req)
		ctx, cancel := t.timeout(t.TTL / 8)
		_, err := l.Acquire(ctx, req)
		cancel()
		if err == nil || errors.Is(err, locker.ErrHeld) {
			t.Errorf(Hygiene, "Acquire of a free key returned %v although the server never replied", err)
		}
	}
	net.Heal()
	for _, req := range asked {
		if err := t.answered(func() error { return l.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}) }); err != nil {
			t.Errorf(Liveness, "withdrawing a request: %v", err)
		}
	}
	t.release(observer, t.acquire(observer, key))
}

func ambiguousAcquire(t *trial) {
	observer, _ := t.open()
	hits, gone := 0, 0
	count := func(swallowed <-chan struct{}) {
		select {
		case <-swallowed:
			gone++
		default:
		}
	}

	// With a Locker, the caller may repeat the request and then withdraw it.
	l, net := t.open()
	for i := range attempts {
		req := t.request(t.key(fmt.Sprint("locker ", i)), noWait, ttl(t.long))
		swallowed := net.SwallowReply()
		_, err := l.Acquire(t.ctx, req)
		count(swallowed)
		net.Heal()
		held := t.isHeld(observer, req.Key)
		switch {
		case errors.Is(err, locker.ErrHeld):
			t.Errorf(Hygiene, "Acquire of the uncontended key %q lost its reply and returned %v", req.Key, err)
		case err != nil && held:
			hits++
		case err == nil && !held:
			t.Errorf(t.journal.classify(req.Key), "Acquire succeeded after a lost reply, but another client could acquire the key")
		}
		if again, err := l.Acquire(t.ctx, req); err == nil {
			t.mustBeHeld(observer, req.Key)
			if holding := t.inspect(observer, req.Key); holding.Token != 0 && holding.Token != again.Token {
				t.Errorf(Fencing, "the repeated request got token %d, but the server has token %d",
					again.Token, holding.Token)
			}
		}
		if err := t.answered(func() error { return l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) }); err != nil {
			t.Errorf(Liveness, "withdrawing the request: %v", err)
		}
		t.mustBeFree(observer, req.Key)
	}

	client, net := t.client(locker.WithTTL(t.long))
	for i := range attempts {
		key := t.key(fmt.Sprint("client ", i))
		swallowed := net.SwallowReply()
		ctx, cancel := t.timeout(t.TTL + t.slack)
		defer cancel()
		lock, err := client.Acquire(ctx, key)
		count(swallowed)
		if err == nil {
			err = lock.Release(t.ctx)
		} else {
			hits++
		}
		if errors.Is(err, locker.ErrHeld) || errors.Is(err, locker.ErrLost) {
			t.Errorf(Liveness, "Client.Acquire of the uncontended key %q lost its reply and returned %v",
				key, err)
		}
		net.Heal()
		t.withdrawn(observer, key)
	}
	if gone == 0 {
		t.Errorf(Hygiene, "no reply was dropped: does the harness use the Network?")
	}
	t.Logf("%d of %d dropped replies made Acquire fail", hits, gone)
}

func ambiguousRelease(t *trial) {
	observer, _ := t.open()
	hits, dropped := 0, false

	l, net := t.open()
	for i := range attempts {
		lease := t.acquire(l, t.key(fmt.Sprint("locker ", i)), ttl(t.long))
		swallowed := net.SwallowReply()
		err := l.Release(t.ctx, lease)
		net.Heal()
		dropped = dropped || t.wait(swallowed, 0)
		if err != nil {
			hits++
		}
		if again := t.answered(func() error { return l.Release(t.ctx, lease) }); errors.Is(err, locker.ErrLost) || again != nil {
			t.Errorf(Hygiene,
				"Release returned %v after a lost reply and %v when repeated, want no ErrLost and then nil",
				err, again)
		}
		t.mustBeFree(observer, lease.Key)
	}

	client, net := t.client(locker.WithTTL(t.long))
	for i := range attempts {
		key := t.key(fmt.Sprint("client ", i))
		compensated := false
		err := client.Do(t.ctx, key, func(context.Context, *locker.Lock) error {
			net.SwallowReply()
			return nil
		}, locker.WithCompensation(func(context.Context, *locker.LostError) error {
			compensated = true
			return nil
		}))
		net.Heal()
		if err != nil || compensated {
			t.Errorf(Liveness, "Do returned %v when only the reply to Release was lost; compensation ran: %t",
				err, compensated)
		}
		t.withdrawn(observer, key)
	}
	if !dropped {
		t.Skipf("not exercised: no reply to Release was dropped")
	}
	t.Logf("%d of %d dropped replies made Release fail", hits, attempts)
}

func acquireIsIdempotent(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	asks := map[string]func(*locker.Request){"asks once": noWait, "waits": func(*locker.Request) {}}
	names := slices.Collect(maps.Keys(asks))
	t.parallel(len(names), func(i int) {
		name, ask := names[i], asks[names[i]]

		released := t.request(t.key(name+", released"), ask, ttl(t.long))
		lease := t.acquireTwice(l, released)
		t.mustBeHeld(observer, released.Key)
		t.release(l, lease) // one Release must be enough
		t.staysOver(l, observer, released)

		withdrawn := t.request(t.key(name+", withdrawn"), ask, ttl(t.long))
		if err := l.Release(t.ctx, locker.Lease{Key: withdrawn.Key, ID: withdrawn.ID}); err != nil {
			t.Errorf(Liveness, "withdrawing a request that was never made: %v", err)
		}
		t.staysOver(l, observer, withdrawn)

		abandoned := t.request(t.key(name+", abandoned"), ask)
		lease = t.acquireTwice(l, abandoned)
		next, granted := t.freeWithin(observer, abandoned.Key, time.Now(), t.freed())
		if early := early(lease, granted); early > 0 {
			t.Errorf(Exclusion,
				"the lease from a repeated Acquire was valid for %v after another client acquired the key",
				early)
		}
		t.release(observer, next)
		t.repeatAfterExpiry(l, observer, abandoned, lease)
	})
}

// repeatAfterExpiry repeats a request whose lease has expired. A backend need not remember the request,
// and may grant it a new lease with the same ID. The journal verifies that lease's token, and the
// expired lease must not overwrite it.
func (t *trial) repeatAfterExpiry(l, observer locker.Locker, req locker.Request, expired locker.Lease) {
	ctx, cancel := t.timeout(t.TTL/4 + t.slack)
	defer cancel()
	again, err := l.Acquire(ctx, req)
	if err != nil {
		_ = l.Release(t.ctx, locker.Lease{Key: req.Key, ID: req.ID}) // the request expires anyway
		return
	}
	for _, r := range renewers(l) {
		_, _ = r.Extend(t.ctx, expired) // succeeds if the backend compares only IDs
	}
	stored := t.inspect(observer, req.Key).Token
	if stored == expired.Token && stored < again.Token {
		t.Errorf(Fencing, "Extend of an expired lease set the key's token back from %d to %d",
			again.Token, expired.Token)
	}
	_ = l.Release(t.ctx, again) // it may have expired
}

// acquireTwice acquires a free key, repeats the request a little later, and returns the second
// lease.
func (t *trial) acquireTwice(l locker.Locker, req locker.Request) locker.Lease {
	first, err := l.Acquire(t.ctx, req)
	if err != nil {
		t.Fatalf(Liveness, "acquiring the free key %q: %v", req.Key, err)
	}
	t.pass(t.TTL / 4)
	ctx, cancel := t.timeout(t.TTL/4 + t.slack)
	defer cancel()
	second, err := l.Acquire(ctx, req)
	if err != nil {
		t.Fatalf(Liveness, "repeating the request that holds %q returned %v, want the same grant", req.Key, err)
	}
	if second.Key != first.Key || second.ID != first.ID || second.Token != first.Token || second.TTL != first.TTL {
		t.Errorf(Liveness, "a request was granted as %+v, but as %+v when repeated", first, second)
	}
	return second
}

// staysOver verifies that a released or withdrawn request is neither granted nor queued when it is
// repeated.
func (t *trial) staysOver(l, observer locker.Locker, req locker.Request) {
	again := func(key string) {
		ctx, cancel := t.timeout(t.TTL/4 + t.slack)
		defer cancel()
		if lease, err := l.Acquire(ctx, req); err == nil {
			t.Errorf(Hygiene,
				"a released or withdrawn request was repeated while the key was %s, and got token %d",
				key, lease.Token)
		} else if ctx.Err() != nil {
			t.Errorf(Liveness,
				"a released or withdrawn request was repeated while the key was %s, and waited: %v",
				key, err)
		}
	}
	again("free")
	t.mustBeFree(observer, req.Key)
	successor := t.acquire(observer, req.Key, ttl(t.long))
	again("held")
	t.undisturbed(observer, successor)
	t.withdrawn(observer, req.Key)
}

func extendIsIdempotent(t *trial) {
	l, net := t.open()
	other, _ := t.open()
	lease := t.acquire(l, t.key(""), ttl(t.long))
	extend := func() locker.Lease {
		var fresh locker.Lease
		if err := t.answered(func() (err error) { fresh, err = l.Extend(t.ctx, lease); return err }); err != nil {
			t.Errorf(Liveness, "extending a lock that is held: %v", err)
		} else if fresh.Token != lease.Token {
			t.Errorf(Fencing, "Extend changed the token from %d to %d", lease.Token, fresh.Token)
		} else if fresh.Key != lease.Key || fresh.ID != lease.ID || fresh.TTL < lease.TTL {
			t.Errorf(Hygiene, "Extend returned %+v for the lease %+v", fresh, lease)
		}
		return fresh
	}
	if first, second := extend(), extend(); second.Start.Before(first.Start) {
		t.Errorf(Hygiene, "the second Extend's Start is %v before the first one's",
			first.Start.Sub(second.Start))
	}
	t.parallel(8, func(int) { extend() })
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0 {
		net.SwallowReply()
		if _, err := l.Extend(t.ctx, lease); errors.Is(err, locker.ErrLost) {
			t.Errorf(Hygiene, "Extend returned %v when only its reply was lost", err)
		}
		net.Heal()
		extend()
	}
	t.release(l, lease)

	lost := func() {
		for range 2 {
			if _, err := l.Extend(t.ctx, lease); !errors.Is(err, locker.ErrLost) {
				t.Errorf(ifSucceeded(err, Exclusion), "Extend of a released lease returned %v, want ErrLost",
					err)
			}
		}
	}
	lost()
	t.mustBeFree(other, lease.Key)
	successor := t.acquire(other, lease.Key, ttl(t.long))
	lost()
	t.undisturbed(other, successor)
}

func releaseIsIdempotent(t *trial) {
	l, _ := t.open()
	other, _ := t.open()
	lease := t.acquire(l, t.key("release"), ttl(t.long))
	repeat := func(lease locker.Lease) {
		for range 2 {
			if err := l.Release(t.ctx, lease); err != nil {
				t.Errorf(Hygiene, "a Release that repeated or overlapped another for the same lease got %v, want nil", err)
			}
		}
	}
	var both sync.WaitGroup // a driver may retry while the first request is in flight
	for range 2 {
		both.Go(func() { repeat(lease) })
	}
	both.Wait()
	t.mustBeFree(other, lease.Key)
	successor := t.acquire(other, lease.Key, ttl(t.long))
	repeat(lease)
	repeat(locker.Lease{Key: lease.Key, ID: lease.ID})
	t.undisturbed(other, successor)

	// Withdraw a request that was never sent, and one that was refused.
	req := t.request(t.key("clean-up"), noWait)
	repeat(locker.Lease{Key: req.Key, ID: req.ID})
	successor = t.acquire(other, req.Key, ttl(t.long))
	refused := t.request(req.Key, noWait)
	if _, err := l.Acquire(t.ctx, refused); !errors.Is(err, locker.ErrHeld) {
		t.Errorf(t.journal.classify(req.Key), "Acquire of a held key returned %v, want ErrHeld", err)
	}
	repeat(locker.Lease{Key: refused.Key, ID: refused.ID})
	repeat(locker.Lease{Key: req.Key, ID: req.ID})
	t.undisturbed(other, successor)
}

func releaseLostInBlip(t *trial) {
	resets := []bool{false, true} // the request arrives late, or is lost
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect != 0 {
		resets = resets[:1]
	}
	t.parallel(len(resets), func(i int) {
		client, net := t.client()
		observer, _ := t.open()
		acquire := func(name string, opts ...locker.Option) *locker.Lock {
			lock, err := client.Acquire(t.ctx, t.key(fmt.Sprintf("%s, reset %t", name, resets[i])), opts...)
			if err != nil {
				t.Fatalf(Liveness, "acquire: %v", err)
			}
			return lock
		}
		released := acquire("released", locker.WithReleaseTimeout(t.TTL/6))
		neighbour := acquire("neighbour") // with the default timeout, which a busy server can meet

		began := time.Now()
		net.Cut()
		err := released.Release(t.ctx)
		if took := time.Since(began); took > t.TTL/6+t.soon() {
			t.Errorf(Liveness, "Release during a partition took %v, but its timeout is %v", took, t.TTL/6)
		}
		if err == nil || errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene),
				"Release during a partition returned %v, want an error other than ErrLost",
				err)
		}
		t.pass(time.Until(began.Add(t.TTL / 3)))
		if resets[i] {
			net.Reset()
		}
		net.Heal()

		next, _ := t.freeWithin(observer, released.Key(), began, t.freed())
		t.release(observer, next)
		t.mustBeHeld(observer, neighbour.Key())
		if err := neighbour.Release(t.ctx); err != nil {
			t.Errorf(Liveness, "releasing the client's other lock: %v", err)
		}
	})
}
