package main

import (
	"context"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// longTTL is the TTL of the measured locks, and the library's default.
const longTTL = 15 * time.Second

// A scenario puts one load on one peer and returns figures, the same for every peer and round.
type scenario struct {
	name    string // for the -scenario flag
	title   string
	figures []figure
	delayed bool          // also runs with an added round-trip time
	ownRTT  time.Duration // added by the scenario itself
	alone   bool          // only this library is tried
	steady  bool          // shows the same in each round: one is enough
	// besideTicker means that only this library and the ticker are tried. No other scenario tries the ticker.
	besideTicker bool
	run          func(ctx context.Context, b *bench, p peer) ([]float64, error)
}

// tries reports whether the scenario applies to a peer.
func (sc scenario) tries(p peer) bool {
	switch p.name {
	case ours:
		return true
	case tickerName:
		return sc.besideTicker
	}
	return !sc.alone && !sc.besideTicker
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
	unfairness        = figure{"most / fewest grants of a goroutine", "", true}
	starved           = figure{"goroutines without a grant", "", true}
	longWait          = figure{"99th-percentile wait", "ms", true}
	heapPerLock       = figure{"heap bytes per lock", "", true}
	goroutinesPerLock = figure{"goroutines per lock", "", true}

	latencyFigures    = []figure{latency}
	throughputFigures = []figure{throughput, unfairness, starved, longWait}
)

// uniqueKeys comes last, because it leaves many keys on the server.
var scenarios = []scenario{uncontended, roundTrips, goroutines, processes, waiting, memory, recurringKeys, uniqueKeys}

var (
	uncontended = scenario{
		name: "uncontended", title: "uncontended acquire and release",
		figures: latencyFigures, delayed: true, run: runUncontended,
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
	recurringKeys = scenario{
		name: "recurring-keys", title: "64 goroutines on 1000 keys that recur",
		figures: []figure{throughput}, delayed: true, run: runRecurringKeys,
	}
	memory = scenario{
		name: "memory", title: "1000 locks held by one client",
		figures: []figure{heapPerLock, goroutinesPerLock}, alone: true, steady: true, run: runMemory,
	}
	waiting = scenario{
		name: "waiting-1", title: fmt.Sprintf("%d clients wait for one key", waiters),
		figures: []figure{
			{"server commands per client", "/s", true},
			{"connections per client", "", true},
			{"processor time per client", "ms/s", true},
		},
		steady: true, run: runWaiting,
	}
)

func pair(ctx context.Context, c client, key string) error {
	lock, err := c.lock(ctx, key)
	if err != nil {
		return err
	}
	return lock.unlock()
}

// waiters is the number of clients in the scenario [waiting].
const waiters = 50

// runWaiting measures what idle waiters cost.
func runWaiting(ctx context.Context, b *bench, p peer) ([]float64, error) {
	before, err := b.monitor.connections(ctx) // some peers connect when they are opened, others at the first call
	if err != nil {
		return nil, err
	}
	clients, closeAll, err := b.open(ctx, p, waiters+1, p.lasting())
	if err != nil {
		return nil, err
	}
	defer closeAll()
	key := b.key()
	lock, err := clients[0].lock(ctx, key)
	if err != nil {
		return nil, err
	}
	wait, cancel := context.WithCancel(ctx)
	var waits sync.WaitGroup
	for _, c := range clients[1:] {
		waits.Go(func() { _ = pair(wait, c, key) }) // ends when the wait is canceled
	}
	defer waits.Wait()
	defer cancel()
	settle(ctx, b.short(longTTL)) // new waiters poll more often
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
	return []float64{
		float64(commands) / span.Seconds() / waiters,
		float64(after-before) / (waiters + 1),
		cpu.Seconds() * 1000 / span.Seconds() / waiters,
	}, lock.unlock()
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

// runMemory measures the heap and the goroutines that a held lock needs.
func runMemory(ctx context.Context, b *bench, p peer) ([]float64, error) {
	n := b.small(1000, 50)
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
	heapHeld, goroutinesHeld := footprint()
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
	return []float64{(heapHeld - heap) / float64(n), (goroutinesHeld - goroutines) / float64(n)}, err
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
