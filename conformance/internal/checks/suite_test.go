package checks

import (
	"context"
	"errors"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/membackend"
)

// memory is a harness whose Lockers share one store.
func memory() Harness {
	store := membackend.NewStore()
	return Harness{
		TTL: 300 * time.Millisecond,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return net.Wrap(store.Locker()), nil
		},
	}
}

func newTestSuite(t *testing.T, h Harness) *suite {
	t.Helper()
	s, err := newSuite(t.Context(), h)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// runOne runs an ad hoc check on the memory backend.
func runOne(t *testing.T, run func(*trial)) Result {
	t.Helper()
	return newTestSuite(t, memory()).run(t.Context(), check{name: "the-check", clause: "The clause.", run: run})
}

// saw verifies a result's outcome, and that its report contains all texts.
func saw(t *testing.T, r Result, want Outcome, texts ...string) {
	t.Helper()
	if r.Outcome != want {
		t.Fatalf("the check %v, want %v: %v", r.Outcome, want, r)
	}
	for _, text := range texts {
		if !strings.Contains(r.String(), text) {
			t.Errorf("the report does not tell %q:\n%v", text, r)
		}
	}
}

func helperInACheck(t *trial) { t.Errorf(Hygiene, "seen by a helper") }

func TestFailureTellsClauseLinesAndWhatWasSeen(t *testing.T) {
	t.Parallel()
	r := runOne(t, func(t *trial) {
		t.Logf("first a log")
		t.Errorf(Hygiene, "saw %d", 42)
		helperInACheck(t)
		t.Fatalf(Hygiene, "the end")
		panic("not reached")
	})
	saw(t, r, Failed, "the-check failed", "clause: The clause.", "source: suite_test.go:", "first a log", "saw 42", "the end")
	if !regexp.MustCompile(`suite_test.go:\d+ < suite_test.go:\d+: seen by a helper`).MatchString(r.Seen) {
		t.Errorf("the report does not name the helper's line and its caller's:\n%v", r)
	}
}

func TestPanicIsAFailure(t *testing.T) {
	t.Parallel()
	saw(t, runOne(t, func(*trial) { panic("oh no") }), Failed, "panic: oh no", "suite_test.go:")
	saw(t, runOne(t, func(t *trial) { t.spawn(func() { panic("oh no") }) }), Failed, "panic: oh no")
	saw(t, runOne(t, func(t *trial) { t.cleanup(func() { panic("oh no") }) }), Failed, "panic: oh no")
}

func TestFailureInSpawnedGoroutine(t *testing.T) {
	t.Parallel()
	saw(t, runOne(t, func(t *trial) { t.spawn(func() { t.Fatalf(Hygiene, "in a goroutine") }) }), Failed, "in a goroutine")
}

func TestSkipSaysWhy(t *testing.T) {
	t.Parallel()
	saw(t, runOne(t, func(t *trial) { t.Skipf("no reason") }), Skipped, "no reason")
	saw(t, runOne(t, func(t *trial) { t.Errorf(Hygiene, "bad"); t.Skipf("no reason") }), Failed, "bad")
	s := newTestSuite(t, memory())
	r := s.run(t.Context(), check{needs: needCrash | needProcess | needExpire, run: func(*trial) { panic("run") }})
	saw(t, r, Skipped, "needs Harness.Expire, Server.Crash, Process")
}

func TestWatchdogNamesAHang(t *testing.T) {
	t.Parallel()
	s := newTestSuite(t, memory())
	s.TTL, s.slack = 2*time.Millisecond, time.Millisecond
	hang := func(t *trial) { <-t.ctx.Done() }
	saw(t, s.run(t.Context(), check{run: hang}), Failed, "watchdog: still running after 230ms", "suite_test.go")

	// A check that ignores its context is abandoned.
	end := make(chan struct{})
	defer close(end)
	saw(t, s.run(t.Context(), check{run: func(*trial) { <-end }}), Failed, "abandoned", "suite_test.go")
}

func TestWhatIsLeftBehindIsAFailure(t *testing.T) {
	t.Parallel()
	end := make(chan struct{})
	defer close(end)
	s := newTestSuite(t, memory())
	s.slack = 5 * time.Millisecond
	saw(t, s.run(t.Context(), check{run: func(*trial) { go func() { <-end }() }}), Failed, "goroutines are left", "suite_test.go")

	server := httptest.NewServer(nil)
	defer server.Close()
	h := memory()
	inner := h.Open
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		if _, err := net.DialContext(ctx, "tcp", server.Listener.Addr().String()); err != nil {
			return nil, err
		}
		return inner(ctx, net)
	}
	s = newTestSuite(t, h)
	s.slack = 5 * time.Millisecond
	saw(t, s.run(t.Context(), check{run: func(t *trial) { t.open() }}), Failed, "1 connections are open after Close")
}

func TestTrialCleansUpInReverse(t *testing.T) {
	t.Parallel()
	var order []string
	saw(t, runOne(t, func(t *trial) {
		client, net := t.client()
		if _, err := client.Acquire(t.ctx, t.key("held")); err != nil {
			t.Fatalf(Hygiene, "%v", err)
		}
		net.Cut() // the trial heals it
		t.cleanup(func() { order = append(order, "first registered") })
		t.cleanup(func() { order = append(order, "last registered") })
		t.spawn(func() {
			<-t.ctx.Done()
			order = append(order, "spawned")
		})
	}), Passed)
	if want := []string{"spawned", "last registered", "first registered"}; !slices.Equal(order, want) {
		t.Errorf("got %q, want %q", order, want)
	}
}

func TestTrialHelpersSeeWhatTheyClaim(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		saw(t, runOne(t, func(t *trial) {
			a, _ := t.open()
			b, _ := t.open()
			key := t.key("")
			lease := t.acquire(a, key)
			t.mustBeHeld(b, key)
			granted, at := t.freeWithin(b, key, lease.Start, t.freed())
			if held := at.Sub(lease.Start); held < t.TTL {
				t.Errorf(Hygiene, "free after %v, before the TTL", held)
			}
			t.release(b, granted)
			t.mustBeFree(a, key)
		}), Passed)
		for what, run := range map[string]func(*trial, locker.Locker, string){
			"should be held": func(t *trial, l locker.Locker, key string) { t.mustBeHeld(l, key) },
			"should be free": func(t *trial, l locker.Locker, key string) { t.acquire(l, key); t.mustBeFree(l, key) },
			"still held": func(t *trial, l locker.Locker, key string) {
				t.acquire(l, key)
				t.freeWithin(l, key, time.Now(), t.TTL/5)
			},
			"the free key":       func(t *trial, l locker.Locker, key string) { t.acquire(l, key); t.acquire(l, key) },
			"the held key":       func(t *trial, l locker.Locker, key string) { t.release(l, locker.Lease{Key: key, ID: "x", Token: 1}) },
			"waiting until ever": func(t *trial, _ locker.Locker, _ string) { t.eventually(0, "ever", func() bool { return false }) },
			"the harness's Expire failed: no": func(t *trial, _ locker.Locker, _ string) {
				t.Expire = func(context.Context, locker.Lease) error { return errors.New("no") }
				t.expire(locker.Lease{})
			},
		} {
			saw(t, runOne(t, func(t *trial) {
				l, _ := t.open()
				run(t, l, t.key(""))
			}), Failed, what)
		}
	})
}

func TestPollAsksOnceMoreAfterTheEnd(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		asked := 0
		if !poll(time.Millisecond, func() bool {
			if asked++; asked == 1 {
				_ = poll(5*time.Millisecond, func() bool { return false }) // a slow call
			}
			return asked > 1
		}) {
			t.Error("what was answered late, but asked in time, counts as the last answer")
		}
	})
}

func TestScheduleRunsChecksThatAreAloneLast(t *testing.T) {
	const atOnce = 16
	faketime.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		running, most := 0, 0
		var order []string
		checks := []check{{name: "hurts", disruptive: true}, {name: "both", alone: true, disruptive: true}, {name: "alone", alone: true}}
		for range 40 {
			checks = append(checks, check{name: "together"})
		}
		checks = append(checks, check{name: "alone", alone: true})
		schedule(checks, atOnce, func(r check) {
			mu.Lock()
			running++
			most = max(most, running)
			if (r.alone || r.disruptive) && running > 1 {
				t.Error("a check that should be alone has company")
			}
			order = append(order, r.name)
			mu.Unlock()
			if !r.alone && !r.disruptive {
				poll(200*time.Millisecond, func() bool {
					mu.Lock()
					defer mu.Unlock()
					return most == atOnce
				})
			}
			mu.Lock()
			running--
			mu.Unlock()
		})
		if len(order) != 44 || !slices.Equal(order[40:], []string{"alone", "alone", "both", "hurts"}) {
			t.Errorf("the order was %q", order)
		}
		if most != atOnce {
			t.Errorf("%d checks ran at once, want %d", most, atOnce)
		}
	})
}

func TestLoadChecksRespectAtOnce(t *testing.T) {
	for _, limit := range []int{0, 1, 4, 16} {
		faketime.Test(t, func(t *testing.T) {
			var mu sync.Mutex
			var loads, others, mostLoads int
			var mixed bool
			count := func(r check, n int) {
				mu.Lock()
				defer mu.Unlock()
				if strings.HasPrefix(r.name, "load-") {
					loads += n
				} else if !r.background {
					others += n
				}
				mostLoads, mixed = max(mostLoads, loads), mixed || loads > 0 && others > 0
			}
			h := memory()
			h.AtOnce = limit
			schedule(allChecks(), newTestSuite(t, h).AtOnce, func(r check) {
				count(r, 1)
				time.Sleep(time.Second)
				count(r, -1)
			})
			if mixed || limit > 0 && mostLoads != min(limit, len(loadChecks)) {
				t.Errorf("AtOnce %d: %d load checks at once; alongside other checks: %v", limit, mostLoads, mixed)
			}
		})
	}
}

func TestHarnessThatCannotStart(t *testing.T) {
	t.Parallel()
	no := errors.New("no server")
	for want, h := range map[string]Harness{
		"Open is required": {},
		"cannot open":      {Open: func(context.Context, *Network) (locker.Locker, error) { return nil, no }},
		"cannot acquire and release": {Open: func(context.Context, *Network) (locker.Locker, error) {
			b := membackend.New()
			return b, b.Close()
		}},
	} {
		err := Check(t.Context(), h, func(Result) { t.Error("a check ran") })
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want that it %s", err, want)
		}
	}
}

func TestCheckReportsEveryCheck(t *testing.T) {
	t.Parallel()
	s := newTestSuite(t, memory())
	checks := []check{
		{name: "good", run: func(*trial) {}},
		{name: "bad", run: func(t *trial) { t.Fatalf(Hygiene, "bad") }},
		{name: "skipped", run: func(t *trial) { t.Skipf("here") }},
	}
	got := make(map[string]Outcome)
	s.runChecks(t.Context(), checks, func(r Result) { got[r.Name] = r.Outcome })
	if len(got) != 3 || got["good"] != Passed || got["bad"] != Failed || got["skipped"] != Skipped {
		t.Errorf("got %v", got)
	}
}

// fakeT is a *testing.T that records how its subtests ended.
type fakeT struct {
	name string
	ctx  context.Context
	mu   *sync.Mutex
	got  map[string]string
}

func (f *fakeT) note(how string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.got[f.name] = strings.TrimSpace(f.got[f.name] + " " + how)
}

func (f *fakeT) Run(name string, test func(*fakeT)) bool {
	test(&fakeT{name: name, ctx: f.ctx, mu: f.mu, got: f.got})
	return true
}
func (f *fakeT) Context() context.Context { return f.ctx }
func (f *fakeT) Helper()                  {}
func (f *fakeT) Log(...any)               { f.note("log") }
func (f *fakeT) Skip(...any)              { f.note("skip") }
func (f *fakeT) Error(...any)             { f.note("error") }
func (f *fakeT) Fatal(...any)             { f.note("fatal") }

func TestRunMakesASubtestOfEachCheck(t *testing.T) {
	t.Parallel()
	f := &fakeT{ctx: t.Context(), mu: new(sync.Mutex), got: make(map[string]string)}
	runChecksAsTests(f, newTestSuite(t, memory()), []check{
		{name: "good", run: func(*trial) {}},
		{name: "chatty", run: func(t *trial) { t.Logf("hello") }},
		{name: "bad", run: func(t *trial) { t.Fatalf(Hygiene, "bad") }},
		{name: "skipped", run: func(t *trial) { t.Skipf("here") }},
	})
	if f.got["good"] != "" || f.got["chatty"] != "log" || f.got["bad"] != "error" || f.got["skipped"] != "skip" {
		t.Errorf("got %v", f.got)
	}
	clear(f.got)
	Run(f, Harness{})
	if f.got[""] != "fatal" {
		t.Errorf("a harness without Open: got %q, want fatal", f.got[""])
	}
}

func TestChecksHaveNamesClausesAndFunctions(t *testing.T) {
	t.Parallel()
	seen := make(map[string]bool)
	for _, r := range allChecks() {
		if !regexp.MustCompile(`^[a-z0-9]+(-[a-z0-9]+)*$`).MatchString(r.name) || seen[r.name] {
			t.Errorf("the name %q is not of lower-case words with hyphens, or not unique", r.name)
		}
		if !strings.HasSuffix(r.clause, ".") || r.run == nil {
			t.Errorf("check %q has no function, or a clause that is not a sentence: %q", r.name, r.clause)
		}
		seen[r.name] = true
	}
}

func TestManualListsEveryCheck(t *testing.T) {
	t.Parallel()
	_, section, _ := strings.Cut(readFile(t, "../../../docs/conformance.md"), "## All checks")
	var listed []string
	for _, match := range regexp.MustCompile("`([a-z-]+)`(?:,| \\|)").FindAllStringSubmatch(section, -1) {
		listed = append(listed, match[1])
	}
	slices.Sort(listed)
	if want := slices.Sorted(slices.Values(Names())); !slices.Equal(listed, want) {
		t.Errorf("docs/conformance.md lists %q, want %q", listed, want)
	}
}

func TestNetworkChecksPassOnMemory(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		newTestSuite(t, memory()).runChecks(t.Context(), networkChecks, func(r Result) {
			if r.Outcome != Passed {
				t.Error(r)
			}
		})
	})
}

// The network checks must fail if the traffic bypasses the Network.
func TestNetworkChecksFailWithoutTheNetwork(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := membackend.NewStore()
		h := memory()
		h.Open = func(context.Context, *Network) (locker.Locker, error) { return store.Locker(), nil }
		newTestSuite(t, h).runChecks(t.Context(), networkChecks, func(r Result) {
			if r.Outcome != Failed {
				t.Errorf("%s passes on a backend that does not use the Network", r.Name)
			}
		})
	})
}
