package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/locker/locker"
)

// fencingChecks verify the tokens, and that keeping them leaves no permanent records.
var fencingChecks = []check{
	{
		name:   "tokens-increase",
		clause: "A grant's Token is greater than that of every earlier grant of the key.",
		long:   true,
		run:    tokensIncrease,
	},
	{
		name:   "token-is-the-grants",
		clause: "A lease's token never changes, even after Extend or after the lock is lost.",
		run:    tokenIsTheGrants,
	},
	{
		name:       "token-survives-crash",
		clause:     "Tokens keep increasing across the events that Capabilities.Fencing names.",
		disruptive: true,
		run:        tokenSurvivesCrash,
	},
	{
		name: "token-range",
		clause: "A token is at most 2^53, and every method preserves it exactly. In a leaderless cluster, it " +
			"increases whichever majority grants it.",
		run: tokenRange,
	},
	{
		name:   "no-leftovers",
		clause: "Everything that a released lock leaves on the server eventually expires.",
		needs:  needLeftovers,
		alone:  true,
		run:    noLeftovers,
	},
}

// maxToken is the limit up to which a float64 holds every integer.
const maxToken = 1 << 53

// tokens verifies that the tokens of one key increase.
type tokens struct {
	t    *trial
	key  string
	last uint64
}

// granted verifies and records the next grant.
func (k *tokens) granted(lease locker.Lease) {
	if lease.Token == 0 || lease.Token > maxToken {
		k.t.Errorf(Fencing, "%q was granted with the invalid token %d, want 1 to 2^53", k.key, lease.Token)
	} else if lease.Token <= k.last {
		k.t.Errorf(Fencing, "%q was granted with token %d after token %d", k.key, lease.Token, k.last)
	}
	k.last = max(k.last, lease.Token)
}

func tokensIncrease(t *trial) {
	const grants, losses = 500, 10
	var lockers [4]locker.Locker
	for i := range lockers {
		lockers[i], _ = t.open()
	}
	key := t.key("")
	seen := &tokens{t: t, key: key}
	brief := max(t.TTL/20, t.caps.MinTTL, locker.MinTTL)
	end := time.Now().Add(4 * t.TTL) // a slow server gets fewer grants
	for i := 0; i < grants && (i < 4 || t.hasTime(end)); i++ {
		l := lockers[i%len(lockers)]
		if i%(grants/losses) != 0 && i != 2 {
			lease := t.acquire(l, key, ttl(t.long))
			seen.granted(lease)
			t.release(l, lease)
			continue
		}
		// This lease is revoked or left to expire.
		var lease locker.Lease
		revoked := i%(2*grants/losses) == 0 && t.Expire != nil
		if revoked {
			lease = t.acquire(l, key, ttl(t.long))
			t.expire(lease)
		} else {
			lease = t.acquire(l, key, ttl(brief), noExtend)
		}
		seen.granted(lease)
		next, _ := t.freeWithin(lockers[(i+1)%len(lockers)], key, lease.Start, lease.TTL+t.freed())
		seen.granted(next)
		t.release(lockers[(i+1)%len(lockers)], next)
		if revoked {
			_ = l.Release(t.ctx, lease) // until it learns of the loss, l may refuse the key to itself
		}
	}
}

func tokenIsTheGrants(t *trial) {
	l, _ := t.open()
	other, _ := t.open()
	client := t.clientOf(l)
	key := t.key("")

	lease := t.acquire(l, key, ttl(t.long))
	same := func(lock string, got uint64, want uint64) {
		if got != want {
			t.Errorf(Fencing, "%s has token %d, but was granted with token %d", lock, got, want)
		}
	}
	for i := range 5 {
		t.release(other, t.acquire(other, t.key(fmt.Sprint("another lock ", i)))) // advances a shared token counter
		fresh, err := l.Extend(t.ctx, lease)
		if err != nil {
			t.Fatalf(Liveness, "extend: %v", err)
		}
		same("the extended lease", fresh.Token, lease.Token)
		if holding := t.inspect(other, key); holding.Token != 0 {
			same("the server's record", holding.Token, lease.Token)
		}
		lease = fresh
	}
	t.release(l, lease)

	lock, err := client.Acquire(t.ctx, key, locker.WithoutHeartbeat())
	if err != nil {
		t.Fatalf(Liveness, "acquire: %v", err)
	}
	granted := lock.Token()
	if granted <= lease.Token {
		t.Errorf(Fencing, "token %d is not greater than the previous token %d", granted, lease.Token)
	}
	if err := lock.Extend(t.ctx); err != nil {
		t.Fatalf(Liveness, "extend: %v", err)
	}
	same("the extended lock", lock.Token(), granted)
	successor, _ := t.freeWithin(other, key, time.Now(), t.freed())
	same("the lost lock", lock.Token(), granted)
	if lost, ok := errors.AsType[*locker.LostError](lock.Err()); !ok || lost.Token != granted {
		t.Errorf(Liveness, "the lock with token %d ended with %v", granted, lock.Err())
	}
	if successor.Token <= granted {
		t.Errorf(Fencing, "the successor of token %d was granted token %d", granted, successor.Token)
	}
	if err := lock.Extend(t.ctx); !errors.Is(err, locker.ErrLost) {
		t.Errorf(ifSucceeded(err, Exclusion), "Extend of a lost lock returned %v, want ErrLost", err)
	}
	same("the lost lock", lock.Token(), granted)
	t.undisturbed(other, successor)
}

// tokenSurvivesCrash restarts the server while another client keeps writing. A server that is
// configured to reply before it writes needs a test of its own, such as pgbackend's
// TestTokensSurviveUnwrittenLog.
func tokenSurvivesCrash(t *trial) {
	// All events meet one key. The clean restart saves its record, so the last crash can recover an old one.
	seen := &tokens{t: t, key: t.key("")}
	survives := func(level locker.Fencing, field string, event func(context.Context) error, times int) {
		switch {
		case t.caps.Fencing < level:
		case event == nil:
			t.lacks(field)
		default:
			t.tokensSurvive(seen, field, event, times)
		}
	}
	survives(locker.FencingCrash, "Server.Crash", t.Server.Crash, 4)
	survives(locker.FencingRestart, "Server.Restart", t.Server.Restart, 1)
	switch {
	case t.caps.Fencing < locker.FencingCrash:
		t.Skipf("the backend does not declare that tokens survive a crash")
	case t.Server.Crash == nil:
		t.Skipf("needs Harness.Server.Crash")
	}
	t.tokensSurvive(seen, "Server.Crash", t.Server.Crash, 1)
}

// tokensSurvive checks that tokens increase across repeated server restarts.
func (t *trial) tokensSurvive(seen *tokens, field string, restart func(context.Context) error, times int) {
	l, net := t.open()
	lease := t.acquireAgain(l, seen.key)
	seen.granted(lease)
	dials := net.Stats().Dials
	for range times {
		busy, stop := context.WithCancel(t.ctx)
		written := t.keepWriting(busy)
		lease = t.reacquire(l, lease, seen) // The newest token is the likeliest to be lost.
		t.disrupt(serverRestart, field, restart)
		stop()
		<-written
	}
	t.release(l, t.reacquire(l, lease, seen))
	if dials > 0 && net.Stats().Dials == dials {
		t.record(Skipped, "not exercised: Harness.%s did not break any connection", field)
	}
}

// reacquire releases a lease, in case the server still has it, and acquires its key again.
func (t *trial) reacquire(l locker.Locker, lease locker.Lease, seen *tokens) locker.Lease {
	poll(t.TTL, func() bool { return known(l.Release(t.ctx, lease)) })
	lease = t.acquireAgain(l, lease.Key)
	seen.granted(lease)
	return lease
}

// keepWriting makes another client acquire and release locks until ctx is done, so that the server
// always has unsaved writes. The channel is closed when it has stopped.
func (t *trial) keepWriting(ctx context.Context) (stopped <-chan struct{}) {
	l, _ := t.open()
	done := make(chan struct{})
	begun := make(chan struct{})
	t.spawn(func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			lease, err := l.Acquire(ctx, t.request(t.key(fmt.Sprint("written ", i%100))))
			if i == 0 {
				close(begun)
			}
			if err == nil {
				_ = l.Release(ctx, lease) // the server may be down
			} else {
				_ = poll(t.slack/10, func() bool { return ctx.Err() != nil })
			}
		}
	})
	<-begun
	return done
}

// acquireAgain acquires a key on a server that has just restarted and may not be ready.
func (t *trial) acquireAgain(l locker.Locker, key string, change ...func(*locker.Request)) (lease locker.Lease) {
	var err error
	if !poll(t.watchdog()/3, func() bool {
		req := t.request(key, append(change, noWait)...)
		if lease, err = l.Acquire(t.ctx, req); err != nil && !leavesNothing(l, err) {
			_ = l.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}) // it may have been granted all the same
		}
		return err == nil
	}) {
		t.Fatalf(Liveness, "the server is up again, but %q cannot be acquired: %v", key, err)
	}
	return lease
}

// seeded puts a key's tokens far ahead of the clocks, if the harness can.
func (t *trial) seeded(key string) *tokens {
	seen := &tokens{t: t, key: key}
	if t.SeedToken == nil {
		return seen
	}
	// The seed is odd, so that rounding changes it.
	seen.last = uint64(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC).UnixMicro()) + 1
	t.outside("SeedToken", func(ctx context.Context) error { return t.SeedToken(ctx, key, seen.last) })
	return seen
}

func tokenRange(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	key := t.key("")
	if t.SeedToken == nil {
		t.lacks("SeedToken")
	}
	seen := t.seeded(key)
	for range 3 {
		lease := t.acquire(l, key, ttl(t.long))
		seen.granted(lease)
		fresh, err := l.Extend(t.ctx, lease)
		if err != nil || fresh.Token != lease.Token {
			t.Errorf(ifSucceeded(err, Fencing), "Extend of token %d returned token %d and error %v",
				lease.Token, fresh.Token, err)
		}
		if holding := t.inspect(observer, key); holding.Token != 0 && holding.Token != lease.Token {
			t.Errorf(Hygiene, "the lease has token %d, but Inspect reports %d", lease.Token, holding.Token)
		}
		t.listed(observer, lease)
		t.release(l, lease)
	}
	if t.Cluster.independent() {
		// A minority may still have the long leases. Break then meets a member that has missed a grant.
		key = t.key("majority")
		seen = t.seeded(key)
		t.eachMemberMissesAGrant(seen)
	}

	breaker, ok := locker.As[locker.Breaker](observer)
	if !ok {
		return
	}
	lease := t.acquire(l, key, ttl(t.long))
	seen.granted(lease)
	for _, wrong := range []uint64{lease.Token - 1, lease.Token + 1} {
		if err := breaker.Break(t.ctx, locker.Holding{Key: key, Token: wrong}); !errors.Is(err, locker.ErrLost) {
			t.Errorf(ifSucceeded(err, Hygiene),
				"Break with token %d while token %d holds the key returned %v, want ErrLost",
				wrong, lease.Token, err)
		}
	}
	t.mustBeHeld(observer, key)
	t.journal.revoke(key)
	if err := breaker.Break(t.ctx, locker.Holding{Key: key, Token: lease.Token}); err != nil {
		t.Errorf(Liveness, "breaking token %d: %v", lease.Token, err)
	}
	t.mustBeFree(observer, key)
}

// listed verifies that List, if the backend supports it, reports the lease with its token.
func (t *trial) listed(observer locker.Locker, lease locker.Lease) {
	lister, ok := locker.As[locker.Lister](observer)
	if !ok {
		return
	}
	for holding, err := range lister.List(t.ctx) {
		if errors.Is(err, errors.ErrUnsupported) {
			return
		}
		if err != nil {
			t.Errorf(Liveness, "list: %v", err)
			return
		}
		if holding.Key == lease.Key {
			if holding.Token != lease.Token {
				t.Errorf(Hygiene, "the lease has token %d, but List reports %d", lease.Token, holding.Token)
			}
			return
		}
	}
	t.Errorf(Hygiene, "List omits the held key %q", lease.Key)
}

func noLeftovers(t *trial) {
	l, _ := t.open()
	other, _ := t.open()
	t.upTo(t.many(2000), 2*t.TTL, func(i int) {
		key := t.key(fmt.Sprint(i))
		lease := t.acquire(l, key)
		if i%20 == 0 { // add a waiter that times out and withdraws
			req := t.request(key)
			ctx, cancel := t.timeout(t.slack / 20)
			defer cancel()
			if _, err := other.Acquire(ctx, req); err == nil {
				t.Errorf(t.journal.classify(key), "%q was granted twice", key)
			}
			if err := other.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}); err != nil {
				t.Errorf(Liveness, "withdrawing the request: %v", err)
			}
		}
		t.release(l, lease)
	})
	var all, immortal []string
	look := func() {
		t.outside("Leftovers", func(ctx context.Context) (err error) {
			all, immortal, err = t.Leftovers(ctx)
			return err
		})
	}
	lease := t.acquire(l, t.key("held"), ttl(t.long))
	if look(); len(all) == 0 {
		t.Errorf(Hygiene, "Harness.Leftovers found nothing while a lock was held")
	}
	t.release(l, lease)
	look()
	if n := len(immortal); n > 0 {
		t.Errorf(Hygiene, "%d records on the server never expire, such as:\n%s",
			n, strings.Join(immortal[:min(n, 5)], "\n"))
	}
}
