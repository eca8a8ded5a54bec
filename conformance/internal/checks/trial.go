package checks

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// trial is one run of one check: what a *testing.T is to a test.
//
// A check opens what it needs with open, client or child, and never closes it: at the end the trial heals all networks,
// ends ctx, waits for what was spawned, and closes everything in the reverse order of opening. It then fails if a
// connection or a goroutine is left.
//
//	var exampleChecks = []check{{
//		name:   "exclusive",
//		clause: "Of two requests for a key one is granted, the other gets ErrHeld.",
//		run: func(t *trial) {
//			a, _ := t.open()
//			b, net := t.open()
//			key := t.key("")
//			lease := t.acquire(a, key)
//			if _, err := b.Acquire(t.ctx, t.request(key, noWait)); !errors.Is(err, locker.ErrHeld) {
//				t.Fatalf(t.journal.classify(key), "the second request got %v, want ErrHeld", err)
//			}
//			...
//		},
//	}}
type trial struct {
	*suite
	check check
	id    string
	ctx   context.Context // ends when the check's function has returned, and when its watchdog barks

	began   time.Time
	journal journal

	mu       sync.Mutex
	findings findings
	cleanups []func()
	networks []*Network
	warmed   sync.Map // the *Networks on which a Locker has its connections
	spawned  sync.WaitGroup
}

// cleanup calls f after the check, before what was registered earlier.
func (t *trial) cleanup(f func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.cleanups = append(t.cleanups, f)
}

// clean undoes what the check has done.
func (t *trial) clean(cancel context.CancelCauseFunc) {
	defer t.recovered()
	t.heal()
	cancel(context.Canceled)
	t.spawned.Wait()
	for {
		t.mu.Lock()
		if len(t.cleanups) == 0 {
			t.mu.Unlock()
			return
		}
		last := t.cleanups[len(t.cleanups)-1]
		t.cleanups = t.cleanups[:len(t.cleanups)-1]
		t.mu.Unlock()
		last()
	}
}

// heal undoes the faults of all networks of the check.
func (t *trial) heal() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, net := range t.networks {
		net.Heal()
	}
}

// spawn runs f in a goroutine that the trial waits for. It must end when t.ctx does.
func (t *trial) spawn(f func()) {
	t.spawned.Go(func() {
		defer t.recovered()
		f()
	})
}

// key is a key that nobody else has; the same for the same suffix within the check.
func (t *trial) key(suffix string) string {
	return "conformance/" + t.check.name + "/" + t.id + "/" + suffix
}

// artifact is the path of a file, for people to look at after a failure.
func (t *trial) artifact(name string) string {
	folder := t.Artifacts
	if folder == "" {
		folder = os.TempDir()
	}
	return filepath.Join(folder, fmt.Sprintf("locker-%s-%s-%s", t.check.name, t.id, name))
}

// expire makes the server forget a lease, for checks with needExpire.
func (t *trial) expire(lease locker.Lease) {
	t.journal.revoke(lease.Key)
	t.outside("Expire", func(ctx context.Context) error { return t.Expire(ctx, lease) })
}

// outside calls a function of the harness, such as t.Server.Crash. The goroutines that it starts are not the check's.
func (t *trial) outside(what string, f func(context.Context) error) {
	if t.check.hurts {
		t.journal.fault(0, "the suite calls "+what)
	}
	pprof.SetGoroutineLabels(context.Background())
	defer pprof.SetGoroutineLabels(t.ctx)
	if err := f(t.ctx); err != nil {
		t.Fatalf(Hygiene, "the harness's %s failed: %v", what, err)
	}
}

// network is a link of its own, for open.
func (t *trial) network() *Network {
	net := faultnet.NewNetwork()
	t.mu.Lock()
	t.networks = append(t.networks, net)
	t.mu.Unlock()
	t.cleanup(func() {
		if !poll(20*t.slack, func() bool { return net.Stats().Open == 0 }) {
			t.commonErrorf(Hygiene, "connection leak", "%d connections are open after Close", net.Stats().Open)
		}
		if err := net.Close(); err != nil {
			t.Errorf(Hygiene, "closing a Network after the check: %v", err)
		}
	})
	return net
}

// open makes a Locker on a link of its own, as another process would.
func (t *trial) open() (locker.Locker, *Network) { return t.openWith(t.Open) }

func (t *trial) openWith(open Opener) (locker.Locker, *Network) {
	net := t.network()
	l, err := open(t.ctx, net)
	if err != nil {
		t.Fatalf(Liveness, "open: %v", err)
	}
	t.cleanup(func() {
		if err := l.Close(); err != nil {
			t.commonErrorf(Hygiene, "Close failed", "%v", err)
		}
	})
	client := t.journal.newClient()
	net.Observe(func(event string) { t.journal.fault(client, event) })
	return &recorder{Locker: l, journal: &t.journal, client: client}, net
}

// client makes a Client over a Locker of its own, with the suite's TTL unless opts say otherwise.
func (t *trial) client(opts ...locker.Option) (*locker.Client, *Network) {
	l, net := t.open()
	return t.clientOf(l, opts...), net
}

// clientOf makes a Client over l.
func (t *trial) clientOf(l locker.Locker, opts ...locker.Option) *locker.Client {
	client, err := locker.New(l, append([]locker.Option{locker.WithTTL(t.TTL)}, opts...)...)
	if err != nil {
		t.Fatalf(Hygiene, "creating a Client: %v", err)
	}
	t.cleanup(func() {
		if err := client.Close(); err != nil {
			t.Errorf(Liveness, "closing a Client after the check: %v", err)
		}
	})
	return client
}

// request asks for key with the suite's TTL; change the fields that matter.
func (t *trial) request(key string, change ...func(*locker.Request)) locker.Request {
	req := locker.Request{Key: key, ID: uuid.Must(uuid.NewV7()).String(), TTL: t.TTL}
	for _, f := range change {
		f(&req)
	}
	return req
}

// noWait makes a request ask once.
func noWait(req *locker.Request) { req.NoWait = true }

// ttl makes a request ask for d.
func ttl(d time.Duration) func(*locker.Request) {
	return func(req *locker.Request) { req.TTL = d }
}

// modest allows a first lease of a quarter of the TTL if i is odd.
//
//nolint:staticcheck // existing backends may still honor FirstTTL
func modest(i int) func(*locker.Request) {
	return func(req *locker.Request) { req.FirstTTL = time.Duration(i%2) * req.TTL / 4 }
}

// acquire gets a key that must be free, or fails the check.
func (t *trial) acquire(l locker.Locker, key string, change ...func(*locker.Request)) locker.Lease {
	req := t.request(key, append(change, noWait)...)
	lease, err := l.Acquire(t.ctx, req)
	if err != nil {
		t.Fatalf(Liveness, "acquiring the free key %q: %v", key, err)
	}
	t.answers(req, lease)
	return lease
}

// answers fails the check if a grant is not one of the request, or counts from the future.
func (t *trial) answers(req locker.Request, lease locker.Lease) {
	switch {
	case lease.Token == 0:
		t.commonErrorf(Fencing, "Acquire returned the invalid token 0", "key %q", req.Key)
	case lease.Key != req.Key || lease.ID != req.ID || lease.Holder != req.Holder:
		t.commonErrorf(Hygiene, "the lease's Key, ID or Holder differs from the request's", "got %q, want %q",
			[]string{lease.Key, lease.ID, lease.Holder}, []string{req.Key, req.ID, req.Holder})
	case lease.TTL < req.TTL:
		t.commonErrorf(Hygiene, "Lease.TTL is too short", "got %v, want at least %v", lease.TTL, req.TTL)
	case lease.Start.IsZero() || lease.Start.After(time.Now()):
		t.commonErrorf(Hygiene, "Lease.Start is unset or in the future", "%v", lease.Start)
	}
}

// wrapped fails the check if an error that is none of the contract's facts does not tell the call in an *Error.
func (t *trial) wrapped(err error) {
	if wrapper, ok := errors.AsType[*locker.Error](err); !ok || wrapper.Op == "" || wrapper.Backend == "" {
		t.commonErrorf(Hygiene, "an error is not a *locker.Error with Op and Backend", "%v (%T)", err, err)
	}
}

// release gives up a lease that must still be held, or fails the check.
func (t *trial) release(l locker.Locker, lease locker.Lease) {
	if err := l.Release(t.ctx, lease); err != nil {
		t.Errorf(Liveness, "releasing the held key %q: %v", lease.Key, err)
	}
}

// mustBeHeld fails the check if the observer can have the key.
func (t *trial) mustBeHeld(observer locker.Locker, key string) {
	if lease, held := t.try(observer, key); !held {
		t.Errorf(t.journal.classify(key), "%q should be held, but another client acquired it with token %d",
			key, lease.Token)
		t.release(observer, lease)
	}
}

// mustBeFree fails the check if the observer cannot have the key now. The key is free again afterwards. Where each server decides for itself,
// some may hear of a release a moment later than most.
func (t *trial) mustBeFree(observer locker.Locker, key string) {
	lease, err := observer.Acquire(t.ctx, t.request(key, noWait))
	if errors.Is(err, locker.ErrHeld) && t.Cluster.independent() {
		lease, _ = t.freeWithin(observer, key, time.Now(), t.soon())
		err = nil
	}
	if err != nil {
		t.Errorf(Liveness, "%q should be free: %v", key, err)
		return
	}
	t.release(observer, lease)
}

// freeWithin polls until the observer is granted the key, and fails the check if that takes longer than d from the
// moment since. It returns the grant, which is still held, and the moment at which it was answered.
func (t *trial) freeWithin(
	observer locker.Locker, key string, since time.Time, d time.Duration, change ...func(*locker.Request),
) (lease locker.Lease, granted time.Time) {
	if !poll(time.Until(since.Add(d)), func() bool {
		var held bool
		lease, held = t.try(observer, key, change...)
		granted = time.Now()
		return !held
	}) {
		t.Fatalf(Liveness, "%q is still held after %v; the limit is %v",
			key, time.Since(since).Round(time.Millisecond), d)
	}
	return lease, granted
}

// try asks once for the key; any answer but a grant and ErrHeld fails the check.
func (t *trial) try(l locker.Locker, key string, change ...func(*locker.Request)) (lease locker.Lease, held bool) {
	lease, err := l.Acquire(t.ctx, t.request(key, append(change, noWait)...))
	if err != nil && !errors.Is(err, locker.ErrHeld) {
		t.Fatalf(Liveness, "acquiring %q with NoWait: %v", key, err)
	}
	return lease, err != nil
}

// margin is what a Client takes off the deadline.
func (t *trial) margin() time.Duration { return t.TTL/100 + 2*time.Millisecond }

// freed is the time from a lease's Start by which an abandoned key must be free: T + G + X + s.
func (t *trial) freed() time.Duration {
	return t.TTL + t.caps.Granularity + t.caps.Expiry + t.slack
}

// timeout is a context for a call that must not wait longer than d.
func (t *trial) timeout(d time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(t.ctx, d)
}

// eventually polls until cond is true, and fails the check if it is not within d.
func (t *trial) eventually(d time.Duration, what string, cond func() bool) {
	if !poll(d, cond) {
		t.Fatalf(Liveness, "timed out after %v waiting until %s", d, what)
	}
}

// pass lets time pass: for checks about the clock, never to wait for somebody.
func (t *trial) pass(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-t.ctx.Done():
		t.interrupted()
	}
}

// poll asks cond every few milliseconds until it is true, or false although it was asked when d was over: an answer that
// was long on its way tells of the past.
func poll(d time.Duration, cond func() bool) bool {
	deadline := time.Now().Add(d)
	tick := time.NewTicker(3 * time.Millisecond)
	defer tick.Stop()
	for {
		asked := time.Now()
		if cond() {
			return true
		}
		if asked.After(deadline) {
			return false
		}
		<-tick.C
	}
}
