package checks

import (
	"context"
	"flag"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

// faultyLocker is a backend with one planted bug, which the suite must catch.
type faultyLocker struct {
	name   string
	checks []string // each must fail
	// The bug is planted on the server's or the client's side of the Network. Each function is
	// called once per suite, so that Lockers can share state, and its fault is applied to every
	// Locker.
	server, client func() fault
	forgets        bool                       // loses the last token in a restart
	promises       func(*locker.Capabilities) // changes the declared capabilities
}

// fault changes the behavior of a Locker.
type fault func(f *faulty)

// faulty is a Locker with replaceable methods.
type faulty struct {
	locker.Locker
	net      *Network
	acquire  func(context.Context, locker.Request) (locker.Lease, error)
	extend   func(context.Context, locker.Lease) (locker.Lease, error)
	release  func(context.Context, locker.Lease) error
	close    func()
	passes   func() bool // whether a notification gets through; if nil, the Network decides
	promises func(*locker.Capabilities)
	opaque   bool // hides the optional interfaces of the inner Locker
	// refusesFor replaces RefusesFor, which is otherwise forwarded.
	refusesFor func(locker.Locker) bool
}

func with(l locker.Locker, net *Network, broken fault) locker.Locker {
	if broken == nil {
		return l
	}
	f := &faulty{Locker: l, net: net, acquire: l.Acquire, extend: l.Extend, release: l.Release, close: func() {}}
	broken(f)
	return f
}

func (f *faulty) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	return f.acquire(ctx, req)
}

func (f *faulty) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return f.extend(ctx, lease)
}

func (f *faulty) Release(ctx context.Context, lease locker.Lease) error { return f.release(ctx, lease) }

func (f *faulty) Close() error {
	f.close()
	return f.Locker.Close()
}

func (f *faulty) Capabilities() locker.Capabilities {
	caps := f.Locker.Capabilities()
	if f.promises != nil {
		f.promises(&caps)
	}
	return caps
}

func (f *faulty) RefusesFor(l locker.Locker) bool {
	if f.refusesFor != nil {
		return f.refusesFor(l)
	}
	return l == f && faultnet.Refuses(f.Locker)
}

func (f *faulty) Unwrap() locker.Locker {
	if f.opaque {
		return nil
	}
	return f.Locker
}

// harness returns a harness with a new server and the planted bug.
func (l faultyLocker) harness(t *testing.T) Harness {
	t.Helper()
	var server, client fault
	if l.server != nil {
		server = l.server()
	}
	if l.client != nil {
		client = l.client()
	}
	s := newMortal(l.forgets)
	return Harness{
		TTL:           500 * time.Millisecond,
		StrictLoad:    true,
		StrictRelease: true,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			front := with(net.Wrap(with(s.connect(), net, server)), net, client)
			return with(front, net, func(f *faulty) { f.promises = l.promises }), nil
		},
		Expire: func(_ context.Context, lease locker.Lease) error {
			if !s.store().Expire(lease.Key) {
				return fmt.Errorf("nobody holds %q", lease.Key)
			}
			return nil
		},
		Server: Server{Pause: s.pause, Resume: s.resume, Crash: s.restart, Restart: s.restart, Wipe: s.restart},
		EndWait: func(ctx context.Context, waiting locker.Request) error {
			return s.store().Locker().Release(ctx, locker.Lease{Key: waiting.Key, ID: waiting.ID})
		},
		Leftovers: s.leftovers,
		Artifacts: t.TempDir(),
	}
}

// checksNamed returns the named checks.
func checksNamed(t *testing.T, names ...string) []check {
	t.Helper()
	var found []check
	for _, r := range allChecks() {
		if slices.Contains(names, r.name) {
			found = append(found, r)
		}
	}
	if len(found) != len(names) {
		t.Fatalf("the suite has not all of the checks %v", names)
	}
	return found
}

// TestMain raises the parallelism, because the tests mostly wait.
func TestMain(m *testing.M) {
	flag.Parse()
	parallel := flag.Lookup("test.parallel").Value
	if n, _ := strconv.Atoi(parallel.String()); n > 1 && n < 8 {
		_ = parallel.Set("8")
	}
	os.Exit(m.Run())
}

// onFakeClock runs a test in which no stall of the machine can hide a bug or expire a lease.
func onFakeClock(t *testing.T, test func(*testing.T)) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		test(t)
		time.Sleep(time.Hour) // Let the goroutines of a planted bug end.
	})
}

// TestBrokenLockers verifies that each planted bug fails its checks by an assertion. A watchdog
// timeout would not say what is broken.
func TestBrokenLockers(t *testing.T) {
	servertest.Long(t)
	for _, broken := range slices.Concat(brokenLockers, brokenReaders) {
		t.Run(strings.ReplaceAll(broken.name, " ", "-"), func(t *testing.T) {
			run := onFakeClock
			if slices.Contains(broken.checks, "nothing-piles-up") {
				// It only counts, and on a fake clock it would poll thousands of goroutine profiles.
				t.Parallel()
				run = func(t *testing.T, test func(*testing.T)) { test(t) }
			}
			run(t, func(t *testing.T) {
				s := newTestSuite(t, broken.harness(t))
				s.late = func(time.Time) time.Duration { return 0 } // Some faults occur only once.
				s.runChecks(t.Context(), checksNamed(t, broken.checks...), func(r Result) {
					switch {
					case r.Outcome != Failed:
						t.Errorf("a locker with the fault %q has survived: %v", broken.name, r)
					case strings.Contains(r.Seen, "watchdog") || strings.Contains(r.Seen, "goroutines are left"):
						t.Errorf("a locker with the fault %q failed, but by hanging: %v", broken.name, r)
					default:
						t.Log(r)
					}
				})
			})
		})
	}
}

// provenElsewhere lists the checks that have no planted bug, with the reason.
var provenElsewhere = map[string]string{
	"release-on-dead-ctx": "a Locker gets no dead ctx from a Client: it is the Client that is checked",
	"holder-dies":         "needs a process on the same server: backends with a server run it",
	"process-pause":       "needs a process on the same server: backends with a server run it",
}

// TestEachCheckHasFailed verifies that every check has a planted bug. The network checks are
// covered by TestNetworkChecksFailWithoutTheNetwork.
func TestEachCheckHasFailed(t *testing.T) {
	t.Parallel()
	proven := make(map[string]bool)
	for name := range plantedPairs(t) {
		proven[name] = true
	}
	proven["interleaved-at-expiry"] = true // by TestServerSideRaceIsCaughtWithPollingWaiters
	proven["wait-ends-in-outage"] = true   // by TestHiddenOutageIsReported
	proven["release-after-expiry"] = true  // by TestRepeatThatHidesALossOnlyWarns
	for name := range brokenClusters {
		proven[name] = true
	}
	for _, r := range networkChecks {
		proven[r.name] = true
	}
	for _, r := range allChecks() {
		switch _, elsewhere := provenElsewhere[r.name]; {
		case proven[r.name] && elsewhere:
			t.Errorf("check %q is failed by a broken locker, and need not be proven elsewhere", r.name)
		case !proven[r.name] && !elsewhere:
			t.Errorf("check %q is failed by no broken locker: can it fail?", r.name)
		}
	}
}

// TestMendedLockers verifies that correct variants of the broken backends pass the same checks.
func TestMendedLockers(t *testing.T) {
	servertest.Long(t)
	for _, mended := range mendedLockers {
		t.Run(strings.ReplaceAll(mended.name, " ", "-"), func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newTestSuite(t, mended.harness(t))
				s.runChecks(t.Context(), checksNamed(t, mended.checks...), func(r Result) {
					if r.Outcome != Passed {
						t.Error(r)
					}
				})
			})
		})
	}
}

// TestTwoSuitesAtOnce verifies that two suites can share a server without key prefixes.
func TestTwoSuitesAtOnce(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	h := faultyLocker{}.harness(t)
	checks := checksNamed(t, "exclusive", "keys-are-independent", "belief-windows", "tokens-increase", "fair", "dropped-locker")
	for _, name := range []string{"one", "two"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newTestSuite(t, h).runChecks(t.Context(), checks, func(r Result) {
				if !passedIfInTime(r) {
					t.Error(r)
				}
			})
		})
	}
}
