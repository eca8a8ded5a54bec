package checks

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

var exclusionChecks = []check{
	{
		name: "belief-windows",
		clause: "At most one client holds a key at a time, counting from the return of Acquire until " +
			"release, loss or the deadline.",
		long: true,
		run:  beliefWindows,
	},
	{
		name: "belief-windows-under-faults",
		clause: "At most one client holds a key at a time during partitions, hangs, delays and " +
			"resets. Afterwards, every client can acquire the key again.",
		long: true,
		run:  beliefWindowsUnderFaults,
	},
	{
		name: "linearizable",
		clause: "Acquire, Extend and Release are linearizable: a lease ends only by release or " +
			"expiry, and tokens increase.",
		long: true,
		run:  linearizable,
	},
}

const (
	contenders = 8   // contending clients
	operations = 300 // by each client
)

// belief is the interval during which a client could rely on a lease. It comes from a Lock, so it
// also tests the Client's deadline and cancellation, which the journal and a ledger do not see.
type belief struct {
	client   int
	token    uint64
	from, to time.Time
}

// resource is a counter under a lock. It loses updates if two clients use it at once. It is atomic
// only because the race detector cannot see a distributed lock.
type resource struct {
	key     string
	counter atomic.Int64
	wrote   atomic.Int64 // updates that were certainly made under the lock
	unsure  atomic.Bool  // the deadline passed during an update

	mu      sync.Mutex
	beliefs []belief
}

func (t *trial) resources(n int) []*resource {
	all := make([]*resource, n)
	for i := range all {
		all[i] = &resource{key: t.key(strconv.Itoa(i))}
	}
	return all
}

// use updates the resource under a new lock and records the belief. It takes hold, unless ctx or
// the lock ends first.
func (r *resource) use(ctx context.Context, client int, lock *locker.Lock, hold time.Duration) {
	b := belief{client: client, token: lock.Token(), from: time.Now()}
	count := r.counter.Load()
	timer := time.NewTimer(hold)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	case <-lock.Done():
	}
	if lock.Err() == nil {
		r.counter.Store(count + 1)
		if lock.Err() == nil {
			r.wrote.Add(1)
		} else {
			r.unsure.Store(true)
		}
	}
	b.to = time.Now()
	if deadline := lock.Deadline(); deadline.Before(b.to) {
		b.to = deadline
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.beliefs = append(r.beliefs, b)
}

// check verifies that beliefs did not overlap, that their tokens increased, and that no update was
// lost.
func (r *resource) check(t *trial) {
	// A client that stalled past its deadline never used the lock, and its start time is meaningless.
	r.beliefs = slices.DeleteFunc(r.beliefs, func(b belief) bool { return !b.to.After(b.from) })
	slices.SortFunc(r.beliefs, func(a, b belief) int { return a.from.Compare(b.from) })
	for i := 1; i < len(r.beliefs); i++ {
		b, next := r.beliefs[i-1], r.beliefs[i]
		if overlap := b.to.Sub(next.from); overlap > 0 {
			t.Errorf(Exclusion, "%q: client %d (token %d) still held the lock %v after client %d (token %d) acquired it",
				r.key, b.client, b.token, overlap, next.client, next.token)
			break // one is enough
		}
		if next.token <= b.token {
			t.Errorf(Fencing, "%q: client %d got token %d after client %d got token %d",
				r.key, next.client, next.token, b.client, b.token)
			break
		}
	}
	if got, want := r.counter.Load(), r.wrote.Load(); got != want && !r.unsure.Load() {
		t.Errorf(Exclusion, "%q: the counter is %d after %d updates under the lock", r.key, got, want)
	}
}

func beliefWindows(t *trial) {
	resources := t.resources(3)
	end := time.Now().Add(max(4*t.TTL, 5*time.Second)) // A slow server gets fewer operations.
	for i := range contenders {
		client, _ := t.client()
		t.spawn(func() {
			for n := 0; n < operations && (n == 0 || t.hasTime(end)); n++ {
				r := resources[rand.N(len(resources))]
				lock, err := client.Acquire(t.ctx, r.key)
				if err != nil {
					t.Fatalf(Liveness, "client %d: Acquire on a healthy network: %v", i, err)
				}
				r.use(t.ctx, i, lock, rand.N(5*time.Millisecond))
				// A stall of the machine can lose a lock on a healthy network. Only the beliefs
				// matter.
				if err := lock.Release(t.ctx); err != nil && !errors.Is(err, locker.ErrLost) {
					t.Fatalf(Liveness, "client %d: Release on a healthy network: %v", i, err)
				}
			}
		})
	}
	t.spawned.Wait()
	for _, r := range resources {
		r.check(t)
	}
}

// beliefWindowsUnderFaults injects faults until the clients finish or five TTLs have passed. Every
// client must then be able to acquire every key.
func beliefWindowsUnderFaults(t *trial) {
	resources := t.resources(3) // few, so that there is nearly always a waiter
	faulty, heal := context.WithTimeout(t.ctx, 5*t.TTL)
	defer heal()
	var work, chaos sync.WaitGroup
	var used, lost atomic.Int64
	clients := make([]*locker.Client, contenders)
	for i := range clients {
		client, net := t.client(locker.WithWait(t.TTL/2), locker.WithReleaseTimeout(t.TTL/4))
		clients[i] = client
		t.spawnIn(&chaos, func() { t.injectFaults(faulty, net) })
		t.spawnIn(&work, func() {
			for range operations {
				if faulty.Err() != nil {
					return
				}
				hold := rand.N(5 * time.Millisecond)
				if rand.N(12) == 0 { // long enough for a renewal to fail
					hold = rand.N(2 * t.TTL)
				}
				r := resources[rand.N(len(resources))]
				if lock, err := client.Acquire(faulty, r.key); err == nil {
					r.use(faulty, i, lock, hold)
					used.Add(1)
					if errors.Is(lock.Release(t.ctx), locker.ErrLost) {
						lost.Add(1)
					}
				}
			}
		})
	}
	work.Wait()
	heal()
	chaos.Wait()
	healed := time.Now()
	calm, cancel := context.WithDeadline(t.ctx, healed.Add(t.freed()+max(2*time.Second, t.caps.Fallback+t.slack)))
	defer cancel()
	for i, client := range clients {
		t.spawn(func() {
			for _, r := range resources {
				answered := locker.WithReleaseTimeout(t.TTL/4 + t.slack) // allows for a busy server
				lock, err := client.Acquire(calm, r.key, answered)
				for err != nil && calm.Err() == nil { // a connection may have been reset, or the wait may have timed out
					lock, err = client.Acquire(calm, r.key, answered)
				}
				if err != nil {
					t.Errorf(Liveness, "client %d still cannot acquire %q %v after the last fault: %v",
						i, r.key, time.Since(healed), err)
					return
				}
				r.use(calm, i, lock, 0)
				if err := lock.Release(t.ctx); err != nil {
					t.Errorf(Liveness, "client %d: release after the last fault: %v", i, err)
				}
			}
		})
	}
	t.spawned.Wait()
	t.Logf("%d locks under faults, %d of them lost", used.Load(), lost.Load())
	if used.Load() < contenders {
		t.record(Skipped, "not exercised: %d clients acquired only %d locks under faults", contenders, used.Load())
	}
	for _, r := range resources {
		r.check(t)
	}
}

// spawnIn is spawn, and also adds the goroutine to group.
func (t *trial) spawnIn(group *sync.WaitGroup, f func()) {
	group.Add(1)
	t.spawn(func() {
		defer group.Done()
		f()
	})
}

// injectFaults heals the network or adds a fault every 50 to 500 ms, until ctx is done. It heals
// half of the time, so that there is work to disrupt.
func (t *trial) injectFaults(ctx context.Context, net *Network) {
	faults := []func(){
		net.Hang,
		func() { net.Cut() },
		func() { net.Delay(rand.N(t.TTL/4), rand.N(t.TTL/4)) },
	}
	if t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0 {
		faults = append(faults, net.Reset)
	}
	defer net.Heal()
	for sometimes(ctx, 50*time.Millisecond, 500*time.Millisecond) {
		if rand.N(2) == 0 {
			net.Heal()
			continue
		}
		faults[rand.N(len(faults))]()
		if rand.N(3) == 0 {
			sometimes(ctx, t.TTL, t.TTL+t.TTL/4) // long enough to lose a lock
		}
	}
}

// sometimes sleeps for a random time. It returns false if ctx is done first.
func sometimes(ctx context.Context, least, most time.Duration) bool {
	timer := time.NewTimer(least + rand.N(most-least))
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
