package client_test

import (
	"context"
	"crypto/rand"
	"flag"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/witness"
	"github.com/locker/locker/membackend"
)

var witnessSeeds = flag.Uint64("witness", 9, "how many seeds TestEveryRefusalHasAWitness tries on each backend")

// A server returns a function that connects to a new, empty server.
type server func(t *testing.T) (connect func() locker.Locker)

func TestEveryRefusalHasAWitness(t *testing.T) {
	servers := map[string]server{"memory": memory, "polling": polling, "prefixed": prefixed}
	for name, start := range servers {
		t.Run(name, func(t *testing.T) {
			refusals := 0
			for seed := range *witnessSeeds {
				// The wrapper inherits a Break that addresses other keys.
				report := search(t, start, seed, name != "prefixed")
				if len(report.False)+len(report.Failures) > 0 {
					t.Fatalf("seed %d: failures: %v\n%s", seed, report.Failures, strings.Join(report.False, "\n"))
				}
				refusals += report.Refusals
			}
			if refusals < int(*witnessSeeds) {
				t.Errorf("only %d calls were refused, which shows nothing", refusals)
			}
		})
	}
}

func TestWitnessSearchFindsPlantedBugs(t *testing.T) {
	bugs := map[string]func(locker.Locker) locker.Locker{
		"a wait that tries only once": func(l locker.Locker) locker.Locker { return triesOnce{l} },
		"a remembered refusal":        func(l locker.Locker) locker.Locker { return &remembers{Locker: l} },
	}
	for name, plant := range bugs {
		start := func(t *testing.T) func() locker.Locker {
			connect := memory(t)
			return func() locker.Locker { return plant(connect()) }
		}
		found := false
		for seed := uint64(0); seed < 20 && !found; seed++ {
			found = len(search(t, start, seed, false).False) > 0
		}
		if !found {
			t.Errorf("%s was not found", name)
		}
	}
}

// search plays a minute of the witness workload on three Clients.
func search(t *testing.T, start server, seed uint64, breaks bool) (report witness.Report) {
	t.Helper()
	bubble(t, func(t *testing.T) {
		cfg := witness.Config{
			Seed: seed, TTL: ttl, Permits: []int{2, 16, 40}[seed%3], Break: breaks,
			Pace: 2 * time.Second, Duration: time.Minute, Window: 125 * time.Millisecond,
		}
		connect := start(t)
		for range 3 {
			cfg.Clients = append(cfg.Clients, newClient(t, connect()))
		}
		report = witness.Run(t.Context(), cfg)
	})
	return report
}

func memory(*testing.T) func() locker.Locker {
	store := membackend.NewStore()
	return func() locker.Locker { return store.Locker() }
}

func polling(t *testing.T) func() locker.Locker {
	store := &pollingStore{entries: make(map[string]casbackend.Entry)}
	return func() locker.Locker {
		b, err := casbackend.New(t.Context(), store, casbackend.Options{})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { matches(t, b.Close(), nil) })
		return b
	}
}

// pollingStore is the smallest Store, a millisecond away.
type pollingStore struct {
	mu      sync.Mutex
	entries map[string]casbackend.Entry
}

func (s *pollingStore) Get(ctx context.Context, key string) (casbackend.Entry, error) {
	err := sleep(ctx, time.Millisecond)
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[key]
	e.Now = time.Now()
	return e, err
}

func (s *pollingStore) Put(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	if err := sleep(ctx, time.Millisecond); err != nil {
		return "", err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[key].Version != old {
		return "", casbackend.ErrConflict
	}
	s.entries[key] = casbackend.Entry{Record: rec, Version: casbackend.Version(rand.Text()), Written: time.Now()}
	return s.entries[key].Version, nil
}

// prefixed is a tenant's view of a server on which another tenant holds every permit.
func prefixed(t *testing.T) func() locker.Locker {
	store := membackend.NewStore()
	other := newClient(t, store.Locker(), locker.WithPermits(locker.MaxPermits), locker.WithTTL(time.Hour))
	for range locker.MaxPermits {
		if _, err := other.Acquire(t.Context(), "permits"); err != nil {
			t.Fatal(err)
		}
	}
	return func() locker.Locker { return tenant{store.Locker()} }
}

// tenant prefixes the keys of its locks. The Inspect that it inherits reads other keys.
type tenant struct{ *membackend.Backend }

const tenantPrefix = "tenant/"

func (w tenant) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	req.Key = tenantPrefix + req.Key
	lease, err := w.Backend.Acquire(ctx, req)
	lease.Key = strings.TrimPrefix(lease.Key, tenantPrefix)
	return lease, err
}

func (w tenant) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	lease.Key = tenantPrefix + lease.Key
	lease, err := w.Backend.Extend(ctx, lease)
	lease.Key = strings.TrimPrefix(lease.Key, tenantPrefix)
	return lease, err
}

func (w tenant) Release(ctx context.Context, lease locker.Lease) error {
	lease.Key = tenantPrefix + lease.Key
	return w.Backend.Release(ctx, lease)
}

// triesOnce sits out a wait after its first try.
type triesOnce struct{ locker.Locker }

func (l triesOnce) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	waits := !req.NoWait
	req.NoWait = true
	lease, err := l.Locker.Acquire(ctx, req)
	if err != nil && waits {
		<-ctx.Done()
	}
	return lease, err
}

// remembers refuses a try-lock for a second after one was refused.
type remembers struct {
	locker.Locker
	refused sync.Map // the time of each key's last refusal
}

func (r *remembers) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if at, ok := r.refused.Load(req.Key); ok && req.NoWait && time.Since(at.(time.Time)) < time.Second {
		return locker.Lease{}, locker.ErrHeld
	}
	lease, err := r.Locker.Acquire(ctx, req)
	if err != nil {
		r.refused.Store(req.Key, time.Now())
	}
	return lease, err
}
