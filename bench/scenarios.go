package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	longTTL  = 15 * time.Second // of locks that nothing happens to
	shortTTL = 3 * time.Second  // of those that expire
)

// A scenario puts one load on one peer and returns figures, the same for every peer and round.
type scenario struct {
	name    string // for the -scenario flag
	title   string
	figures []figure
	delayed bool          // also runs with an added round-trip time
	ownRTT  time.Duration // added by the scenario itself
	alone   bool          // only this library is tried
	steady  bool          // shows the same in each round: one is enough
	run     func(ctx context.Context, b *bench, p peer) ([]float64, error)
}

// figure is one number of a scenario.
type figure struct {
	name, unit string
	lessIsMore bool
}

var (
	latency           = figure{"median time", "ms", true}
	lockTrips         = figure{"round trips to acquire and release", "", true}
	handoffTrips      = figure{"round trips per handoff", "", true}
	throughput        = figure{"throughput", "locks/s", false}
	unfairness        = figure{"most / fewest turns of a goroutine", "", true}
	starved           = figure{"goroutines without a turn", "", true}
	heapPerLock       = figure{"heap bytes per lock", "", true}
	goroutinesPerLock = figure{"goroutines per lock", "", true}

	latencyFigures    = []figure{latency}
	throughputFigures = []figure{throughput, unfairness, starved}
)

// Scenarios that leave many keys behind come last: they delay Redis's search for expired keys,
// on which some peers depend after a fault.
var scenarios = []scenario{
	uncontended, killed, partitioned, handoff, roundTrips, goroutines, processes,
	waiting(1), waiting(10), crowds, memory, holding(50_000), uniqueKeys,
}

var (
	uncontended = scenario{
		name: "uncontended", title: "uncontended acquire and release",
		figures: latencyFigures, delayed: true, run: runUncontended,
	}
	handoff = scenario{
		name: "handoff", title: "handoff to another client",
		figures: latencyFigures, delayed: true, run: runHandoff,
	}
	roundTrips = scenario{
		name: "round-trips", title: "one lock at a time",
		figures: []figure{lockTrips, handoffTrips},
		ownRTT:  countingRTT, alone: true, steady: true, run: runRoundTrips,
	}
	goroutines = scenario{
		name: "goroutines", title: "32 goroutines on one key",
		figures: throughputFigures, delayed: true, run: runGoroutines,
	}
	processes = scenario{
		name: "processes", title: "8 processes of 4 goroutines on one key",
		figures: throughputFigures, delayed: true, run: runProcesses,
	}
	uniqueKeys = scenario{
		name: "unique-keys", title: "64 goroutines, a new key each time",
		figures: []figure{throughput}, delayed: true, run: runUniqueKeys,
	}
	memory = scenario{
		name: "memory", title: "1000 locks held by one client",
		figures: []figure{heapPerLock, goroutinesPerLock}, alone: true, steady: true,
		run: func(ctx context.Context, b *bench, p peer) ([]float64, error) {
			return hold(ctx, b, p, b.small(1000, 50), 0)
		},
	}
	killed = scenario{
		name: "killed", title: "a holder is killed",
		figures: []figure{{"until the next holder, share of the TTL", "", true}},
		run:     crash,
	}
	partitioned = scenario{
		name: "partitioned", title: "a holder is partitioned",
		figures: []figure{
			{"time to cancellation, share of the TTL", "", true},
			{"canceled before the next holder has the lock, at least", "ms", false},
		},
		run: lossNotice,
	}
)

// alone is a scenario that shows what this library costs, and would take others too long.
func alone(sc scenario) scenario {
	sc.alone = true
	return sc
}

var crowds = scenario{
	name:    "crowd",
	title:   "1000 goroutines of 100 clients wait for one key",
	figures: []figure{{"server commands while all wait", "/s", true}, {"one turn of each after the other, per turn", "µs", true}},
	steady:  true,
	run:     crowd,
}

func pair(ctx context.Context, c client, key string) error {
	lock, err := c.lock(ctx, key)
	if err != nil {
		return err
	}
	return lock.unlock()
}

// waiting has 50 clients wait for the same keys, each for all of them.
func waiting(keys int) scenario {
	const waiters = 50
	title := fmt.Sprintf("%d clients wait for %d keys", waiters, keys)
	if keys == 1 {
		title = fmt.Sprintf("%d clients wait for one key", waiters)
	}
	return scenario{
		name:   fmt.Sprint("waiting-", keys),
		title:  title,
		steady: true,
		figures: []figure{
			{"server commands per client", "/s", true},
			{"connections per client", "", true},
			{"processor time per client", "ms/s", true},
		},
		run: func(ctx context.Context, b *bench, p peer) ([]float64, error) {
			before, err := b.monitor.connections(ctx) // some peers connect when they are opened, others at the first call
			if err != nil {
				return nil, err
			}
			clients, closeAll, err := b.open(ctx, p, waiters+1, p.lasting())
			if err != nil {
				return nil, err
			}
			defer closeAll()
			names := make([]string, keys)
			locks := make([]held, keys)
			for i := range names {
				names[i] = b.key()
				if locks[i], err = clients[0].lock(ctx, names[i]); err != nil {
					return nil, err
				}
			}
			wait, cancel := context.WithCancel(ctx)
			var waits sync.WaitGroup
			for _, c := range clients[1:] {
				for _, name := range names {
					waits.Go(func() {
						if lock, err := c.lock(wait, name); err == nil {
							_ = lock.unlock() // granted between the measurement and the end of the waits
						}
					})
				}
			}
			defer waits.Wait()
			defer cancel()
			settle(ctx, b.short(longTTL)) // all have asked, and none asks again because it is new
			span := b.short(longTTL / 3)
			cpu := processorTime()
			settle(ctx, span)
			cpu = processorTime() - cpu
			commands, err := b.monitor.commands(ctx, span)
			if err != nil {
				return nil, err
			}
			after, err := b.monitor.connections(ctx)
			if err != nil {
				return nil, err
			}
			cancel()
			waits.Wait()
			for _, lock := range locks {
				if err := lock.unlock(); err != nil {
					return nil, err
				}
			}
			return []float64{
				float64(commands) / span.Seconds() / waiters,
				float64(after-before) / (waiters + 1),
				cpu.Seconds() * 1000 / span.Seconds() / waiters,
			}, nil
		},
	}
}

// crowd has many wait for a lock, and then lets each of them have it once.
func crowd(ctx context.Context, b *bench, p peer) ([]float64, error) {
	const each = 10
	clients, closeAll, err := b.open(ctx, p, 1+b.small(100, 3), p.lasting())
	if err != nil {
		return nil, err
	}
	defer closeAll()
	key := b.key()
	lock, err := clients[0].lock(ctx, key)
	if err != nil {
		return nil, err
	}
	turns, wait := errgroup.WithContext(ctx)
	for _, c := range clients[1:] {
		for range each {
			turns.Go(func() error { return pair(wait, c, key) })
		}
	}
	settle(wait, b.short(longTTL)) // all have asked, and none asks again because it is new
	span := b.short(longTTL / 3)
	commands, err := b.monitor.commands(ctx, span)
	settle(wait, time.Second) // a server that counts no more has told all sessions
	released := time.Now()
	err = errors.Join(err, lock.unlock(), turns.Wait())
	took := time.Since(released)
	return []float64{
		float64(commands) / span.Seconds(),
		float64(took) / float64(time.Microsecond) / float64(each*(len(clients)-1)),
	}, err
}

// grant is how a wait ended.
type grant struct {
	at   time.Time
	lock held
	err  error
}

// await waits for a lock in the background.
func await(ctx context.Context, c client, key string) <-chan grant {
	granted := make(chan grant, 1)
	go func() {
		lock, err := c.lock(ctx, key)
		granted <- grant{time.Now(), lock, err}
	}()
	return granted
}

// holding has one client hold many locks.
func holding(locks int) scenario {
	return scenario{
		name:   "holding",
		title:  fmt.Sprintf("%d locks held by one client", locks),
		steady: true,
		figures: []figure{
			heapPerLock,
			goroutinesPerLock,
			{"connections", "", true},
			{"server commands", "/s", true},
			{"processor time of the server", "ms/s", true},
		},
		run: func(ctx context.Context, b *bench, p peer) ([]float64, error) {
			return hold(ctx, b, p, b.small(locks, 50), b.short(longTTL)) // two or three heartbeats of each
		},
	}
}

// hold measures the memory of n held locks and, unless span is zero, the load on the server.
func hold(ctx context.Context, b *bench, p peer, n int, span time.Duration) ([]float64, error) {
	before, err := b.monitor.connections(ctx)
	if err != nil {
		return nil, err
	}
	clients, closeAll, err := b.open(ctx, p, 1, p.lasting())
	if err != nil {
		return nil, err
	}
	defer closeAll()
	const atOnce = 32
	if err := b.warmUp(ctx, clients[0], atOnce); err != nil { // connections and their buffers are not locks
		return nil, err
	}
	prefix := b.key()
	keys := make([]string, n) // a program has its keys anyway
	for i := range keys {
		keys[i] = fmt.Sprintf("%s/%d", prefix, i)
	}
	locks := make([]held, n)
	heap, goroutines := footprint()
	var takes errgroup.Group
	takes.SetLimit(atOnce)
	for i := range locks {
		takes.Go(func() (err error) {
			locks[i], err = clients[0].lock(ctx, keys[i])
			return err
		})
	}
	err = takes.Wait()
	var heapHeld, goroutinesHeld float64
	var commands int64
	var after int
	var work time.Duration
	if err == nil {
		heapHeld, goroutinesHeld = footprint()
		if after, err = b.monitor.connections(ctx); err == nil && span > 0 {
			commands, work, err = b.load(ctx, span)
		}
	}
	var releases errgroup.Group
	releases.SetLimit(atOnce)
	for _, lock := range locks {
		if lock.unlock != nil {
			releases.Go(lock.unlock)
		}
	}
	if released := releases.Wait(); err == nil {
		err = released
	}
	return []float64{
		(heapHeld - heap) / float64(n), (goroutinesHeld - goroutines) / float64(n), float64(after - before),
		float64(commands) / span.Seconds(), work.Seconds() * 1000 / span.Seconds(),
	}, err
}

// footprint is the live heap and the number of goroutines, after what is garbage has gone.
func footprint() (heap, goroutines float64) {
	for range 3 {
		runtime.GC()
	}
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc), float64(runtime.NumGoroutine())
}

// settle lets a load come to rest before it is measured.
func settle(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// percentile is not a number if there are no values; those that are not a number count as the greatest.
func percentile(values []float64, p int) float64 {
	if len(values) == 0 {
		return math.NaN()
	}
	slices.SortFunc(values, func(a, b float64) int {
		switch {
		case a < b || math.IsNaN(b) && !math.IsNaN(a):
			return -1
		case a > b || math.IsNaN(a) && !math.IsNaN(b):
			return 1
		}
		return 0
	})
	return values[max((len(values)*p+99)/100, 1)-1]
}
