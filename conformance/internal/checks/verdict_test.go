package checks

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

// editsLeases is a fault that changes every lease that Acquire returns.
func editsLeases(edit func(*locker.Lease)) faultyLocker {
	return faultyLocker{client: always(func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			lease, err := f.Locker.Acquire(ctx, req)
			edit(&lease)
			return lease, err
		}
		f.release = func(ctx context.Context, lease locker.Lease) error {
			return f.Locker.Release(ctx, locker.Lease{Key: lease.Key, ID: lease.ID})
		}
	})}
}

func TestBasicFaultIsReportedOnce(t *testing.T) {
	t.Parallel()
	unshared := Harness{Open: func(ctx context.Context, net *Network) (locker.Locker, error) {
		return memory().Open(ctx, net)
	}}
	direct := Harness{Open: func(context.Context, *Network) (locker.Locker, error) {
		return newMortal(false).connect(), nil
	}}
	edited := func(edit func(*locker.Lease)) Harness { return editsLeases(edit).harness(t) }
	for _, c := range []struct {
		harness Harness
		class   Class
		text    string
	}{
		{edited(func(l *locker.Lease) { l.Token = 0 }), Fencing, "invalid token 0"},
		{edited(func(l *locker.Lease) { l.Token = 7 }), Fencing, "token 7 after token 7"},
		{edited(func(l *locker.Lease) { l.Start = time.Time{} }), Hygiene, "Lease.Start is unset"},
		{unshared, Exclusion, "should be held"},
		{direct, Hygiene, "sent nothing through the Network"},
	} {
		t.Run(c.text, func(t *testing.T) {
			var results []Result
			err := Check(t.Context(), c.harness, func(r Result) { results = append(results, r) })
			saw(t, results[0], Failed, c.text, "["+c.class.String()+"]")
			if got, want := len(named(results, Skipped)), len(allChecks())-1; got != want {
				t.Errorf("%d checks were skipped, want %d", got, want)
			}
			report := fmt.Sprintf("%v\n%v", results[0], err)
			if strings.Contains(report, "SAFETY") != c.class.Safety() || strings.Count(report, "\n") > 15 {
				t.Errorf("want a short report of a %v failure, got:\n%s", c.class, report)
			}
			t.Log(report)

			f := &fakeT{ctx: t.Context(), mu: new(sync.Mutex), got: make(map[string]string)}
			if Run(f, c.harness); len(f.got) != 1 || f.got[""] != "error log" {
				t.Errorf("Run reported %v, want one error and the summary", f.got)
			}
		})
	}
}

func TestRepeatedFailuresAreCounted(t *testing.T) {
	t.Parallel()
	r := runOne(t, func(t *trial) {
		for i := range 100 {
			t.Errorf(Liveness, "late %d", i)
		}
		t.Errorf(Hygiene, "second")
		t.Errorf(Hygiene, "third")
		t.Errorf(Hygiene, "fourth")
		t.Errorf(Exclusion, "worst")
	})
	if saw(t, r, Failed, "late 0", "third", "worst", "(and 100 more)"); r.Class != Exclusion {
		t.Errorf("the class is %v, want exclusion", r.Class)
	}
}

func TestCommonProblemIsDescribedOnce(t *testing.T) {
	t.Parallel()
	s := newTestSuite(t, memory())
	leak := func(t *trial) { t.commonErrorf(Hygiene, "leak", "details") }
	saw(t, s.run(t.Context(), check{name: "first", run: leak}), Failed, "leak: details")
	saw(t, s.run(t.Context(), check{name: "second", run: leak}), Failed, "leak: see first")
}

// The same assertion fails in both cases. Only the recorded times tell them apart.
func TestTimesDecideTheClass(t *testing.T) {
	for _, c := range []struct {
		pause time.Duration
		want  []string
	}{
		{600 * time.Millisecond, []string{"[liveness]", "with token 7; the holder's lease may have expired first"}},
		{300 * time.Millisecond, []string{"[exclusion]", "with token 7\n", `
	   0.000s  client 1: Acquire returns token 6, valid until 0.500s
	   0.000s  client 2: Acquire returns ErrHeld (2 times in a row)
	   0.150s  client 1: network cut
	   0.300s  client 2: Acquire returns token 7, valid until 0.800s`}},
	} {
		faketime.Test(t, func(t *testing.T) {
			s := newTestSuite(t, faultyLocker{server: always(ttlAtServer(half))}.harness(t))
			saw(t, s.once(t.Context(), check{run: func(t *trial) {
				holder, net := t.open()
				rival, _ := t.open()
				key := t.acquire(holder, t.key("")).Key
				t.mustBeHeld(rival, key)
				t.mustBeHeld(rival, key)
				t.pass(c.pause / 2)
				net.Cut()
				t.pass(c.pause / 2)
				t.mustBeHeld(rival, key)
			}}), Failed, c.want...)
		})
	}
}

func TestClientThatStallsAfterAcquireOverlapsNobody(t *testing.T) {
	t.Parallel()
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	r := &resource{beliefs: []belief{
		{token: 1, from: at(3), to: at(1)},
		{token: 2, from: at(2), to: at(4)},
	}}
	saw(t, runOne(t, r.check), Passed)
}

func TestOnlyAStallRepeatsALivenessFailure(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		stall   time.Duration
		classes []Class
		runs    int
		want    Outcome
	}{
		{0, []Class{Liveness}, 1, Failed},
		{time.Second, []Class{Liveness}, maxTries, Skipped},
		{time.Second, []Class{Hygiene}, 1, Failed},
		{time.Second, []Class{Fencing}, 1, Failed},
		{time.Second, []Class{Liveness, Exclusion}, 1, Failed},
		{time.Second, []Class{Liveness, Hygiene}, 1, Failed},
	} {
		s := newTestSuite(t, memory())
		s.late = func(time.Time) time.Duration { return c.stall }
		runs := 0
		r := s.run(t.Context(), check{run: func(t *trial) {
			runs++
			for _, class := range c.classes {
				t.Errorf(class, "failed")
			}
		}})
		if saw(t, r, c.want); runs != c.runs || strings.Contains(r.Seen, "stalled") != (runs > 1) {
			t.Errorf("%+v: ran %d times: %v", c, runs, r)
		}
		if summary := Summarize([]Result{r}); strings.Contains(summary, "Repeated") != (runs > 1) {
			t.Errorf("after %d runs the summary is %q", runs, summary)
		}
	}
}

// stalls delays every n-th step before or after a call, as an overloaded machine would.
func stalls(n int64, d time.Duration) fault {
	var steps atomic.Int64
	stall := func() {
		if steps.Add(1)%n == 0 {
			time.Sleep(d)
		}
	}
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			stall()
			defer stall()
			return f.Locker.Acquire(ctx, req)
		}
		f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
			stall()
			defer stall()
			return f.Locker.Extend(ctx, lease)
		}
	}
}

func TestSlownessIsNeverASafetyViolation(t *testing.T) {
	servertest.Long(t)
	failures := 0
	for _, c := range allChecks() {
		for _, every := range []int64{2, 3, 7, 31} {
			faketime.Test(t, func(t *testing.T) {
				s := newTestSuite(t, faultyLocker{}.harness(t))
				open, slow := s.Open, stalls(every, s.TTL*6/5)
				s.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
					l, err := open(ctx, net)
					return with(l, net, slow), err
				}
				schedule([]check{c}, 1, func(c check) {
					r := s.once(t.Context(), c)
					if r.Outcome == Failed {
						failures++
					}
					if r.Class.Safety() || strings.Contains(r.Seen, "is stuck") {
						t.Errorf("with a stall every %d steps: %v", every, r)
					}
				})
				time.Sleep(time.Hour) // Let the stalled calls return.
			})
		}
	}
	if t.Logf("the stalls caused %d failures", failures); failures < 50 {
		t.Error("too few to show anything")
	}
}

// slowServer is a correct backend whose server handles one request at a time.
func slowServer(perRequest time.Duration) faultyLocker {
	return faultyLocker{server: func() fault {
		busy := make(chan struct{}, 1)
		queue := func() (sent time.Time) {
			sent = time.Now()
			busy <- struct{}{}
			time.Sleep(perRequest)
			<-busy
			return sent
		}
		return func(f *faulty) {
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				sent := queue()
				lease, err := f.Locker.Acquire(ctx, req)
				lease.Start = sent
				return lease, err
			}
			f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
				sent := queue()
				lease, err := f.Locker.Extend(ctx, lease)
				lease.Start = sent
				return lease, err
			}
			f.release = func(ctx context.Context, lease locker.Lease) error {
				queue()
				return f.Locker.Release(ctx, lease)
			}
		}
	}}
}

func TestManyLocksFitASlowServer(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := slowServer(time.Second / 50).harness(t)
		h.TTL = 2 * time.Second
		saw(t, newTestSuite(t, h).once(t.Context(), checksNamed(t, "locks-are-not-forgotten")[0]), Passed)
	})
}

func TestManyLocksWithALongTTL(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{}.harness(t)
		h.TTL = time.Minute
		saw(t, newTestSuite(t, h).once(t.Context(), checksNamed(t, "locks-are-not-forgotten")[0]), Passed)
	})
}

// readsFirst is a safe backend whose Release needs two requests.
func readsFirst(f *faulty) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		if err := f.Locker.Release(ctx, locker.Lease{Key: lease.Key, ID: "read"}); err != nil {
			return err
		}
		return f.Locker.Release(ctx, lease)
	}
}

// needsTime times out every Acquire that has less than d left.
func needsTime(d time.Duration) faultyLocker {
	return faultyLocker{client: always(func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < d {
				<-ctx.Done()
			}
			return f.Locker.Acquire(ctx, req)
		}
	})}
}

func TestOutcomesOfSafeBackends(t *testing.T) {
	twoSteps := faultyLocker{client: always(readsFirst)}
	slowPoller := faultyLocker{
		client:   polls(func(int) time.Duration { return time.Second }),
		promises: func(caps *locker.Capabilities) { notFair(caps); caps.Fallback = time.Second },
	}
	poller := faultyLocker{client: polls(func(int) time.Duration { return 5 * time.Millisecond })}
	for _, c := range []struct {
		check   string
		backend faultyLocker
		want    Outcome
		text    string
	}{
		{"faults-are-real-late", twoSteps, Passed, ""},
		{"faults-are-real-swallow", twoSteps, Passed, ""},
		{"fair", slowPoller, Skipped, "not exercised"},
		{"one-remote-waiter", poller, Passed, ""},
		{"wait-bound-race", needsTime(10 * time.Millisecond), Passed, "grants"},
		{"wait-bound-race", needsTime(time.Second), Skipped, "not exercised: 0 grants"},
	} {
		faketime.Test(t, func(t *testing.T) {
			s := newTestSuite(t, c.backend.harness(t))
			saw(t, s.once(t.Context(), checksNamed(t, c.check)[0]), c.want, c.text)
		})
	}
}

func TestTokenSurvivesCrashNeedsACrash(t *testing.T) {
	t.Parallel()
	c := checksNamed(t, "token-survives-crash")[0]
	h := faultyLocker{}.harness(t)
	h.Server.Crash = nil
	r := newTestSuite(t, h).run(t.Context(), c)
	if saw(t, r, Skipped); r.Needs != "Server.Crash" {
		t.Errorf("the check needs %q, want Server.Crash", r.Needs)
	}

	h = faultyLocker{client: always(func(f *faulty) {
		here, _ := net.Pipe()
		conn, _ := f.net.Connect(here)
		f.close = func() { _ = conn.Close() }
	})}.harness(t)
	h.Server.Crash = func(context.Context) error { return nil }
	saw(t, newTestSuite(t, h).run(t.Context(), c), Skipped, "Crash did not break any connection")
}

func TestTTLIsRaisedToWhatTheBackendGrants(t *testing.T) {
	t.Parallel()
	coarse := faultyLocker{promises: func(caps *locker.Capabilities) {
		caps.MinTTL, caps.Granularity = 1500*time.Millisecond, time.Second
	}}
	if got := newTestSuite(t, coarse.harness(t)).TTL; got != 2*time.Second {
		t.Errorf("the suite uses a TTL of %v, want 2s", got)
	}
}

func TestClassesOfBrokenBackends(t *testing.T) {
	for _, c := range []struct {
		check   string
		backend faultyLocker
		want    Class
	}{
		{"late-release", faultyLocker{server: releaseWithoutOwner}, Exclusion},
		{"late-extend", faultyLocker{server: extendWithoutOwner}, Exclusion},
		{"no-resurrection", faultyLocker{server: extendThatRecreates(false)}, Exclusion},
		{"exclusive-same-client", faultyLocker{server: always(reentrant)}, Exclusion},
		{"heartbeat-holds", faultyLocker{client: always(asksNobody)}, Exclusion},
		{"token-is-the-grants", faultyLocker{server: sharedCounter}, Fencing},
		{"dropped-locker", faultyLocker{server: always(ttlAtServer(triple))}, Liveness},
		{"ambiguous-release", faultyLocker{server: releasesOnce}, Hygiene},
	} {
		faketime.Test(t, func(t *testing.T) {
			s := newTestSuite(t, c.backend.harness(t))
			if r := s.once(t.Context(), checksNamed(t, c.check)[0]); r.Class != c.want {
				t.Errorf("got class %q, want %v: %v", r.Class, c.want, r)
			}
		})
	}
}

func TestFatalFailureEndsWaitingGoroutines(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		r := newTestSuite(t, memory()).once(t.Context(), check{run: func(t *trial) {
			t.spawn(func() { receive(t, make(chan int), time.Hour, "never") })
			t.Fatalf(Liveness, "the cause")
		}})
		if saw(t, r, Failed, "the cause"); r.Took > time.Second || strings.Count(r.Seen, "\n") != 1 {
			t.Errorf("want a prompt failure of one line, got %v", r)
		}
	})
}

func TestLoadChecksWarnUnlessStrict(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		strict  bool
		class   Class
		outcome Outcome
		summary string
	}{
		{false, Liveness, Passed, "No safety violation found.\nWarning: load: too much"},
		{true, Liveness, Failed, "liveness: load"},
		{false, Exclusion, Failed, "exclusion: load"},
	} {
		s := newTestSuite(t, memory())
		s.StrictLoad = c.strict
		r := s.run(t.Context(), check{name: "load", advisory: loadAdvice, run: func(t *trial) {
			t.Errorf(c.class, "too much:\ndetails")
		}})
		saw(t, r, c.outcome, "details")
		if got := Summarize([]Result{r}); !strings.HasSuffix(got, c.summary) && !strings.Contains(got, c.summary+"\n") {
			t.Errorf("%+v: the summary is %q", c, got)
		}
	}
}

// A harness that is strict about load must not start to fail because of the routine checks.
func TestRoutineChecksWarnUnlessStrict(t *testing.T) {
	t.Parallel()
	failing := check{name: "routine-event", advisory: routineAdvice, run: func(t *trial) { t.Errorf(Liveness, "refused") }}
	s := newTestSuite(t, memory())
	s.StrictLoad = true
	if r := s.run(t.Context(), failing); r.Outcome != Passed || !strings.Contains(r.String(), "Harness.StrictRoutine") {
		t.Errorf("got %v, want a warning that names StrictRoutine", r)
	}
	s.StrictRoutine = true
	saw(t, s.run(t.Context(), failing), Failed, "refused")
}
