package checks

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// contractChecks cover the basic rules: who is granted a key, and for how long.
var contractChecks = []check{
	{
		name:   "exclusive",
		clause: "While one client holds a key, other clients get ErrHeld.",
		run:    exclusive,
	},
	{
		name:   "exclusive-same-client",
		clause: "Two Acquires through one Locker exclude each other exactly like two processes do.",
		run:    exclusiveSameClient,
	},
	{
		name:   "one-release-frees",
		clause: "One successful Release frees the lock, however often it was acquired before.",
		run:    oneReleaseFrees,
	},
	{
		name: "keys-are-independent",
		clause: "Keys that differ in any byte are different locks; a Key is 1 to MaxKeyLength bytes of UTF-8 " +
			"without NUL.",
		alone: true,
		run:   keysAreIndependent,
	},
	{
		name:   "acquire-ctx-is-not-the-hold",
		clause: "A lease outlives the context that was passed to Acquire.",
		run:    acquireCtxIsNotTheHold,
	},
	{
		name: "ttl-per-call",
		clause: "Each lease has the TTL of its own request. A backend may round it up, but never " +
			"down. If Extend is asked for a longer TTL, it returns no more than the server has granted.",
		run: ttlPerCall,
	},
	{
		name:   "holder-dies",
		clause: "The lock of a process that dies is free by TTL + Granularity + Expiry.",
		needs:  needProcess,
		run:    holderDies,
	},
	{
		name: "shared-timer",
		clause: "A lease expires even if renewals of another lock keep a shared session alive. Extend " +
			"does not return ErrLost until the server has freed the lock.",
		long: true,
		run:  sharedTimer,
	},
	{
		name:   "neighbours-survive",
		clause: "Canceling a call does not close a connection that other leases depend on.",
		run:    neighboursSurvive,
	},
}

func exclusive(t *trial) {
	holder, _ := t.open()
	other, _ := t.open()
	key := t.key("")
	if caps := holder.Capabilities(); caps != t.caps || caps.Backend == "" {
		t.Errorf(Hygiene, "Capabilities must name the backend and never change: got %+v, earlier %+v",
			caps, t.caps)
	}
	// Each holder has another label. The last has none, and must not inherit one.
	longest := "é, \"quoted\"\nand long: "
	longest += strings.Repeat("x", locker.MaxHolderLength-len(longest))
	for _, label := range []string{"conformance: holder of exclusive", longest, " \t" + punctuation + "\r\n🔒 ", ""} {
		lease := t.acquire(holder, key, ttl(t.long), labelled(label))
		t.pass(t.slack / 10)
		asked := time.Now()
		_, err := other.Acquire(t.ctx, t.request(key, noWait, labelled("contender")))
		if !errors.Is(err, locker.ErrHeld) {
			t.Fatalf(t.journal.classify(key), "Acquire of a held key returned %v, want ErrHeld", err)
		}
		held, ok := errors.AsType[*locker.HeldError](err)
		switch {
		case t.caps.Labels && label != "" && !ok, ok && held.Holder != t.told(label):
			t.Errorf(Hygiene, "Acquire returned %q, but the holder's label is %q and Capabilities.Labels is %t",
				err, label, t.caps.Labels)
		}
		if ok && (held.Key != key || !t.plausible(held.Remaining, lease, asked)) {
			t.Errorf(Liveness, "Acquire returned %#v, but the key is %q and its TTL of %v started %v ago (%s)",
				held, key, lease.TTL, time.Since(lease.Start), t.declared())
		}
		t.release(holder, lease)
		t.mustBeFree(other, key)
	}
}

// labelled sets Request.Holder.
func labelled(label string) func(*locker.Request) {
	return func(req *locker.Request) { req.Holder = label }
}

// told returns the label that other clients should see.
func (t *trial) told(label string) string {
	if !t.caps.Labels {
		return ""
	}
	return label
}

// plausible reports whether a call that began at asked could have found that the lease has
// remaining left. Zero means unknown, and is always plausible.
func (t *trial) plausible(remaining time.Duration, lease locker.Lease, asked time.Time) bool {
	end := lease.Start.Add(lease.TTL)
	// The timer started between Start and the grant, and was read between asked and now.
	return remaining == 0 ||
		remaining > time.Until(end)-t.caps.Granularity-t.slack/20 && remaining <= end.Sub(asked)+t.caps.Granularity+t.caps.Expiry+t.soon()
}

func exclusiveSameClient(t *trial) {
	l, net := t.open()
	observer, _ := t.open()
	refused := func(key string, ctx context.Context, change ...func(*locker.Request)) {
		req := t.request(key, append(change, ttl(t.long))...)
		second, err := l.Acquire(ctx, req)
		if !errors.Is(err, locker.ErrHeld) && (ctx.Err() == nil || !errors.Is(err, ctx.Err())) {
			t.Errorf(t.journal.classify(key),
				"Acquire of a held key returned token %d and error %v, want ErrHeld",
				second.Token, err)
		}
		if err := l.Release(t.ctx, locker.Lease{Key: key, ID: req.ID}); err != nil {
			t.Errorf(Liveness, "cleaning up after the second request: %v", err)
		}
		t.mustBeHeld(observer, key)
	}

	key := t.key("in turn")
	lease := t.acquire(l, key, ttl(t.long))
	refused(key, t.ctx, noWait)
	ctx, cancel := t.timeout(t.slack)
	defer cancel()
	refused(key, ctx)
	t.release(l, lease)
	t.mustBeFree(observer, key)

	t.parallel(20, func(i int) {
		key := t.key(fmt.Sprint("at once ", i))
		var leases [2]locker.Lease
		var errs [2]error
		var both sync.WaitGroup
		for i := range leases {
			req := t.request(key, noWait, ttl(t.long))
			both.Go(func() {
				if leases[i], errs[i] = l.Acquire(t.ctx, req); errs[i] != nil {
					leases[i] = locker.Lease{Key: key, ID: req.ID}
				}
			})
		}
		both.Wait()
		winner := slices.Index(errs[:], nil)
		if winner < 0 || !errors.Is(errs[1-winner], locker.ErrHeld) {
			t.Fatalf(t.journal.classify(key),
				"two concurrent Acquires returned %v and %v, want one lease and one ErrHeld",
				errs[0], errs[1])
		}
		t.release(l, leases[1-winner])
		t.mustBeHeld(observer, key)
		t.release(l, leases[winner])
		t.mustBeFree(observer, key)
	})

	// A NoWait request must be refused while a waiter's first request is still in flight.
	const way = 10 * time.Millisecond
	net.Delay(way, way)
	holder, _ := t.open()
	t.parallel(20, func(i int) {
		key := t.key(fmt.Sprint("one waits ", i))
		lease := t.acquire(holder, key, ttl(t.long))
		req := t.request(key, ttl(t.long))
		ctx, cancel := context.WithCancel(t.ctx)
		defer cancel()
		var waiting sync.WaitGroup
		waiting.Go(func() {
			if _, err := l.Acquire(ctx, req); !errors.Is(err, context.Canceled) {
				t.Errorf(t.journal.classify(key), "a canceled Acquire returned %v, want Canceled", err)
			}
		})
		t.pass(way)
		refused(key, t.ctx, noWait)
		cancel()
		waiting.Wait()
		t.release(l, locker.Lease{Key: key, ID: req.ID})
		t.release(holder, lease)
	})
}

func oneReleaseFrees(t *trial) {
	l, _ := t.open()
	observer, _ := t.open()
	key := t.key("")
	for i, end := 0, time.Now().Add(4*t.TTL); i < 100 && t.hasTime(end); i++ {
		t.release(l, t.acquire(l, key, ttl(t.long)))
		t.mustBeFree(observer, key)
	}
}

func acquireCtxIsNotTheHold(t *trial) {
	client, _ := t.client()
	observer, _ := t.open()
	t.warmUp(client)
	wait := max(300*time.Millisecond, t.soon())
	timed, stop := t.timeout(wait)
	defer stop()
	cancelled, cancel := context.WithCancel(t.ctx)
	defer cancel()
	began := time.Now()
	var locks []*locker.Lock
	for i, ctx := range []context.Context{timed, cancelled} {
		lock, err := client.Acquire(ctx, t.key(fmt.Sprint(i)))
		if err != nil {
			t.Fatalf(Liveness, "acquire: %v", err)
		}
		locks = append(locks, lock)
	}
	cancel()
	for time.Since(began) < wait+2*t.TTL {
		for _, lock := range locks {
			t.mustBeHeld(observer, lock.Key())
			if err := lock.Err(); err != nil {
				t.Fatalf(Liveness, "the lock ended %v after Acquire, whose context ended within %v: %v",
					time.Since(began), wait, err)
			}
		}
		t.pass(t.TTL / 10)
	}
	for _, lock := range locks {
		if err := lock.Release(t.ctx); err != nil {
			t.Errorf(Liveness, "release: %v", err)
		}
	}
}

func ttlPerCall(t *trial) {
	observer, _ := t.open()
	l, _ := t.open()
	for _, d := range []time.Duration{0, -time.Second, locker.MaxTTL + 1} {
		if _, err := l.Acquire(t.ctx, t.request(t.key("bad"), noWait, ttl(d))); err == nil || errors.Is(err, locker.ErrHeld) {
			t.Errorf(Hygiene, "Acquire with a TTL of %v returned %v, want a validation error", d, err)
		}
	}
	longest, err := l.Acquire(t.ctx, t.request(t.key("longest"), ttl(locker.MaxTTL)))
	if err != nil { // a backend may have a lower limit
		t.wrapped(err)
		t.mustBeFree(observer, t.key("longest"))
	}

	extender, _ := t.open() // so that a longer TTL cannot reach a timer that the other leases share
	t.spawn(func() { t.reportsGrantedTTL(extender, observer) })

	// The shortest TTL, one below the backend's minimum, and two that are not round numbers.
	step := max(t.caps.Granularity, 1)
	raised := []time.Duration{locker.MinTTL, max(locker.MinTTL, t.caps.MinTTL/2), t.TTL + t.caps.Granularity/2 + 1, t.TTL * 29 / 20}
	t.parallel(len(raised), func(i int) {
		d := raised[i]
		lease := t.acquireBriefly(l, t.key(fmt.Sprintf("raised %d, with a TTL of %v", i, d)), d)
		if want := max(d, t.caps.MinTTL); lease.TTL < want || lease.TTL >= want+step || lease.TTL%step != 0 {
			t.Errorf(Hygiene, "requested a TTL of %v and got %v, but Capabilities.MinTTL is %v and Granularity is %v",
				d, lease.TTL, t.caps.MinTTL, t.caps.Granularity)
		}
		t.expires(observer, lease)
	})

	// A lease has its own TTL, whether the key's previous one was longer or shorter.
	ttls := [][2]time.Duration{{2 * t.TTL, t.TTL}, {t.TTL, 2 * t.TTL}}
	t.parallel(len(ttls), func(i int) {
		first, second := ttls[i][0], ttls[i][1]
		key := t.key(fmt.Sprintf("%v then %v", first, second))
		t.release(l, t.acquire(l, key, ttl(first), noExtend))
		lease := t.acquire(l, key, ttl(second), noExtend)
		if holding := t.inspect(observer, key); t.exceedsTTL(holding.Remaining, lease) || lease.TTL < second {
			t.Errorf(Hygiene,
				"requested a TTL of %v after one of %v and got %v, but Holding.Remaining is %v (%s)",
				second, first, lease.TTL, holding.Remaining, t.declared())
		}
		t.expires(observer, lease)
	})
	if err == nil {
		t.undisturbed(l, longest) // an overflow would have shortened it
	}
	t.spawned.Wait()
}

// acquireBriefly is acquire for a lease without renewals, whose TTL may be below the server's minimum.
func (t *trial) acquireBriefly(l locker.Locker, key string, d time.Duration) locker.Lease {
	if d >= t.TTL {
		return t.acquire(l, key, ttl(d), noExtend)
	}
	lease, err := t.acquireFree(l, key, ttl(d), noExtend)
	if err == nil {
		return lease
	}
	t.warm(l) // the suite's own TTL works
	class := Liveness
	if _, again := t.acquireFree(l, key+", again", ttl(d), noExtend); again != nil {
		class = Hygiene // a slow server does not explain that
	}
	t.Fatalf(class, "Acquire of a free key with a TTL of %v failed: %v; Capabilities.MinTTL is %v: declare the server's "+
		"shortest TTL there, and raise shorter requests to it", d, err, t.caps.MinTTL)
	return lease
}

// reportsGrantedTTL asks Extend for a longer TTL, as a minimum hold does. The backend may refuse, or grant
// less, but the key must be held for the TTL that it returns.
func (t *trial) reportsGrantedTTL(l, observer locker.Locker) {
	lengthen := func(r renewer, lease locker.Lease, d time.Duration) locker.Lease {
		longer := lease
		longer.TTL = d
		if renewed, err := r.Extend(t.ctx, longer); err == nil {
			return renewed
		}
		return lease
	}
	methods := renewers(l)
	t.parallel(len(methods), func(i int) {
		r := methods[i]
		// This outlasts the first TTL by more than the server may add to that.
		lease := lengthen(r, t.acquire(l, t.key(r.method+", longer")), t.allowed(2*t.TTL+t.caps.Expiry))
		t.lasts(observer, lease)
		_ = l.Release(t.ctx, lease) // it may have expired
	})

	// No check can wait for a server's own limit, but the server may say how much time is left.
	for _, r := range methods {
		lease := lengthen(r, t.acquire(l, t.key(r.method+", longest"), ttl(t.long)), locker.MaxTTL)
		if left := t.timeLeft(observer, lease.Key); left > 0 && left < remaining(lease)/2 {
			t.Errorf(Hygiene, "%s returned a TTL of %v, but the server keeps %q for only %v", r.method, lease.TTL, lease.Key, left)
		}
		t.release(l, lease)
	}
}

// timeLeft returns for how long the server says that it keeps a held key, or 0 if it does not say.
func (t *trial) timeLeft(observer locker.Locker, key string) time.Duration {
	_, err := observer.Acquire(t.ctx, t.request(key, noWait))
	if held, ok := errors.AsType[*locker.HeldError](err); ok && held.Remaining > 0 {
		return held.Remaining
	}
	return t.inspect(observer, key).Remaining
}

func holderDies(t *trial) {
	observer, _ := t.open()
	key := t.key("")
	child := t.child()
	deadline := child.acquire(key, t.TTL).Deadline
	t.mustBeHeld(observer, key)
	child.kill()
	t.journal.fault(0, "the holder's process is killed")
	lease, granted := t.freeWithin(observer, key, time.Now(), t.freed())
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0 && granted.Before(deadline) {
		t.Errorf(Exclusion,
			"the key of a killed process was granted %v before its deadline, without EarlyFreeDisconnect",
			deadline.Sub(granted))
	}
	t.release(observer, lease)
}

func sharedTimer(t *trial) {
	for _, ttls := range [][2]time.Duration{{t.TTL, t.TTL}, {2 * t.TTL, t.TTL}, {t.TTL, 2 * t.TTL}} {
		l, _ := t.open()
		observer, _ := t.open()
		name := fmt.Sprintf("%v beside %v, ", ttls[0], ttls[1])
		neighbour := t.acquire(l, t.key(name+"extended"), ttl(ttls[1]))
		renewing, stop := context.WithCancel(t.ctx)
		t.spawn(func() { // starts now, because the next calls may be slow to open sessions
			for renewing.Err() == nil {
				t.pass(ttls[1] / 4)
				fresh, err := l.Extend(t.ctx, neighbour)
				if err != nil {
					t.Fatalf(Liveness, "extending %q: %v", neighbour.Key, err)
				}
				neighbour = fresh
			}
			t.mustBeHeld(observer, neighbour.Key)
			t.release(l, neighbour)
		})
		abandoned := []locker.Lease{
			t.acquire(l, t.key(name+"not extended"), ttl(ttls[0])),
			t.acquire(l, t.key(name+"not to be extended"), ttl(ttls[0]), noExtend),
		}
		t.spawn(func() {
			defer stop()
			t.pass(ttls[0] + t.TTL)
		})
		for _, lease := range abandoned {
			t.spawn(func() { t.expires(observer, lease) })
		}
	}
	t.spawn(func() { lostIsCertain(t) })
	t.spawned.Wait()
}

// lostIsCertain partitions a client that has renewed only one of two locks. If they share a timer,
// the server keeps both. Extend must then not return ErrLost for the older one before it is free.
func lostIsCertain(t *trial) {
	l, net := t.open()
	observer, _ := t.open()
	first, second := t.acquire(l, t.key("partitioned, extended first")), t.acquire(l, t.key("partitioned, extended last"))
	t.pass(t.TTL / 2)
	second = t.extend(l, second)
	net.Cut()
	defer net.Heal()
	t.pass(time.Until(first.Start.Add(first.TTL + t.TTL/20)))
	ctx, cancel := t.timeout(t.slack / 10)
	defer cancel()
	if _, err := l.Extend(ctx, first); !errors.Is(err, locker.ErrLost) {
		return // an unknown outcome is correct
	}
	if _, err := observer.Acquire(t.ctx, t.request(first.Key, noWait)); errors.Is(err, locker.ErrHeld) {
		t.Errorf(Liveness, "Extend returned ErrLost while the server still held the lock")
	}
	t.looked("try a key while a timer that it may share was running", remaining(second) > 0)
}

func neighboursSurvive(t *trial) {
	l, net := t.open()
	observer, _ := t.open()
	const delay = 50 * time.Millisecond
	neighbours := make([]locker.Lease, t.many(200))
	t.parallel(len(neighbours), func(i int) {
		neighbours[i] = t.acquire(l, t.key(fmt.Sprint(i)), ttl(t.long))
	})

	// Without the slack, a stalled call could see its reply before its timeout.
	replyDelay := delay + t.slack
	net.Delay(delay, replyDelay)
	// A call that ignores its timeout may send many requests, which must not all be that slow.
	var healed atomic.Bool
	healer := time.AfterFunc(2*replyDelay, func() {
		healed.Store(true)
		net.Heal()
	})
	defer healer.Stop()
	interrupt := func(what string, call func(ctx context.Context) error) {
		ctx, cancel := t.timeout(delay / 2)
		defer cancel()
		began := time.Now()
		err := call(ctx)
		inTime := healed.Load() && time.Since(began) < replyDelay // the network was no longer slow
		undone := what == "Release"                               // the Acquire may have sent nothing to undo
		if err == nil && (inTime || undone) {
			return
		}
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf(Liveness,
				"%s with a timeout of %v and a round trip of %v returned %v, want DeadlineExceeded",
				what, delay/2, delay+replyDelay, err)
		}
	}
	t.parallel(5, func(i int) {
		req := t.request(t.key("interrupted "+fmt.Sprint(i)), noWait, ttl(t.long)) // the same TTL selects the same session
		interrupt("Acquire", func(ctx context.Context) error { _, err := l.Acquire(ctx, req); return err })
		interrupt("Release", func(ctx context.Context) error { return l.Release(ctx, locker.Lease{Key: req.Key, ID: req.ID}) })
		interrupt("Extend", func(ctx context.Context) error { _, err := l.Extend(ctx, neighbours[i]); return err })
	})
	net.Heal()
	t.pass(replyDelay) // Heal does not speed up the replies in flight

	t.parallel(len(neighbours), func(i int) {
		t.mustBeHeld(observer, neighbours[i].Key)
		if _, err := l.Extend(t.ctx, neighbours[i]); err != nil {
			t.Errorf(Liveness, "extending a held lock: %v", err)
		}
		t.release(l, neighbours[i])
	})
}
