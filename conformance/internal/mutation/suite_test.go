//go:build unix

package mutation

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"maps"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/examples/httplock"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

var only = flag.String("checks", "", "run only these, in this order, such as http/late-extend,mem/fair")

// harnesses each start a server that lasts until the end of the test.
var harnesses = map[string]func(*testing.T) checks.Harness{
	"mem":       memHarness,
	"http":      httpHarness,
	"cas":       casHarness(func(s *store) casbackend.Store { return s }),
	"cas-prune": casHarness(func(s *store) casbackend.Store { return pruningStore{renewingStore{s}} }),
	"cas-grant": casHarness(newGrantingStore),
}

// needsRealClock is the check that looks for a monotonic reading, which a fake time does not have.
const needsRealClock = "suspend"

// TestSuite runs each check on each harness. Command tools/mutate reads the costs that it logs.
func TestSuite(t *testing.T) {
	servertest.Long(t)
	for _, name := range selected() {
		harness, check, _ := strings.Cut(name, "/")
		t.Run(name, func(t *testing.T) {
			t.Setenv("LOCKER_CHECK", name) // tells mutated code which check has reached it
			start := cpuTime(t)
			faketime.Test(t, func(t *testing.T) { run(t, harnesses[harness](t), check) })
			t.Log("cost:", cpuTime(t)-start)
		})
	}
}

func selected() (names []string) {
	if *only != "" {
		return strings.Split(*only, ",")
	}
	for _, harness := range slices.Sorted(maps.Keys(harnesses)) {
		for _, check := range checks.Names() {
			if check != needsRealClock {
				names = append(names, harness+"/"+check)
			}
		}
	}
	return names
}

func cpuTime(t *testing.T) time.Duration {
	var usage syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &usage); err != nil {
		t.Fatal(err)
	}
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func run(t *testing.T, h checks.Harness, check string) {
	h.TTL, h.Frugal, h.Artifacts = time.Second, true, t.TempDir()
	result, err := checks.RunOne(t.Context(), h, check)
	switch {
	case err != nil:
		t.Error(err)
	case result.Outcome == checks.Failed:
		t.Error(result)
	case result.Outcome == checks.Skipped:
		t.Log(result)
	}
}

func memHarness(*testing.T) checks.Harness {
	store := membackend.NewStore()
	return checks.Harness{
		Records:       true,
		StrictLoad:    true,
		StrictRelease: true,
		Open: func(_ context.Context, net *checks.Network) (locker.Locker, error) {
			return net.Wrap(store.Locker()), nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			if !store.Expire(lease.Key) {
				return errors.New("the key is not held")
			}
			return nil
		},
		Server: checks.Server{
			RefuseWrites: func(context.Context) error { store.SetAvailable(false); return nil },
			AcceptWrites: func(context.Context) error { store.SetAvailable(true); return nil },
		},
		EndWait: func(ctx context.Context, waiting locker.Request) error {
			return store.Locker().Release(ctx, locker.Lease{Key: waiting.Key, ID: waiting.ID})
		},
	}
}

// httpHarness has a server that keeps nothing on disk, so it always restarts empty.
func httpHarness(t *testing.T) checks.Harness {
	h := startHost(t, func(l *listener) {
		web := &http.Server{Handler: httplock.NewServer(), ReadHeaderTimeout: time.Minute}
		_ = web.Serve(l) // until l is closed
	})
	open := func(net *checks.Network) *httplock.Backend {
		net.LabelBy(labelWaits)
		return httplock.New("server", h.dialer(net))
	}
	return checks.Harness{
		Open: func(_ context.Context, net *checks.Network) (locker.Locker, error) { return open(net), nil },
		Expire: func(ctx context.Context, lease locker.Lease) error {
			operator := httplock.New("server", h.dial)
			lease.TTL = 0 // the server frees a lease that is extended by nothing
			_, err := operator.Extend(ctx, lease)
			return errors.Join(err, operator.Close())
		},
		Server: checks.Server{
			Pause: h.pause, Resume: h.resume, Crash: h.restart, Restart: h.restart, Wipe: h.restart, Kill: h.kill, Start: h.revive,
		},
	}
}

func labelWaits(written []byte) string {
	if bytes.HasPrefix(written, []byte("POST /wait ")) {
		return "notify"
	}
	return ""
}

// casHarness has a server that keeps its records in a crash. The function as adds optional
// interfaces to the Store.
func casHarness(as func(*store) casbackend.Store) func(*testing.T) checks.Harness {
	return func(t *testing.T) checks.Harness {
		db := newDatabase()
		h := startHost(t, db.serve)
		return checks.Harness{
			StrictLoad:    true,
			StrictRelease: true,
			Open: func(ctx context.Context, net *checks.Network) (locker.Locker, error) {
				return casbackend.New(ctx, as(newStore(db, h.dialer(net))), casbackend.Options{Fencing: locker.FencingCrash})
			},
			Expire:    db.expire,
			SeedToken: db.seedToken,
			Server: checks.Server{
				Pause: h.pause, Resume: h.resume, Crash: h.restart, Restart: h.restart, Kill: h.kill, Start: h.revive,
				Wipe: func(ctx context.Context) error {
					h.stop()
					db.wipe()
					return h.restart(ctx)
				},
			},
		}
	}
}
