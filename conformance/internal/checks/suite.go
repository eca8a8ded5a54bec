package checks

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"runtime/debug"
	"runtime/pprof"
	"strings"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// check is one property of the contract.
type check struct {
	name       string // stable, because users refer to it
	clause     string // the rule, which is printed on failure
	needs      need   // the Harness fields that it requires
	alone      bool   // needs the CPUs: runs by itself, after the concurrent checks
	disruptive bool   // disrupts the server: runs by itself, after all others
	long       bool   // takes several TTLs: starts before the others
	run        func(t *trial)

	soaks     bool          // runs for Harness.Soak, which extends its watchdog
	extraTime time.Duration // extends its watchdog, for waits that do not depend on the TTL
	advisory  advice        // if set, only a safety violation fails it, unless the harness is strict

	background bool            // mostly idle: takes no place, and runs alongside the concurrent checks
	othersDone <-chan struct{} // set for a background check; closed when those have finished

	earlier effort // set for a repeat: the most that an attempt before it has done
}

// advice is a group of checks that a safe backend can fail.
type advice uint8

const (
	loadAdvice advice = iota + 1
	routineAdvice
	releaseAdvice
	mereAdvice // the contract allows the failure, so no harness is strict about it
)

// onlyWarns reports whether the check's failures are warnings with this harness.
func (h Harness) onlyWarns(r check) bool {
	switch r.advisory {
	case loadAdvice:
		return !h.StrictLoad
	case routineAdvice:
		return !h.StrictRoutine
	case releaseAdvice:
		return !h.StrictRelease
	case mereAdvice:
		return true
	}
	return false
}

// need is a set of optional parts of a Harness.
type need uint

const (
	needExpire need = 1 << iota
	needPause
	needRefuseWrites
	needCrash
	needRestart
	needWipe
	needKill
	needProcess
	needLeftovers
	needEndWait
	needCluster
	needLeader
	needMoveLeader
	needMajority
	needIsolate
	needShared // Capabilities.Shared
)

// missing returns the names of the needed fields that h does not set.
func (h Harness) missing(needs need) []string {
	var names []string
	for _, part := range []struct {
		need   need
		name   string
		absent bool
	}{
		{needExpire, "Expire", h.Expire == nil},
		{needPause, "Server.Pause and Server.Resume", h.Server.Pause == nil || h.Server.Resume == nil},
		{needRefuseWrites, "Server.RefuseWrites and Server.AcceptWrites", h.Server.RefuseWrites == nil || h.Server.AcceptWrites == nil},
		{needCrash, "Server.Crash", h.Server.Crash == nil},
		{needRestart, "Server.Restart", h.Server.Restart == nil},
		{needWipe, "Server.Wipe", h.Server.Wipe == nil},
		{needKill, "Server.Kill and Server.Start", h.Server.Kill == nil || h.Server.Start == nil},
		{needProcess, "Process", h.Process == nil},
		{needLeftovers, "Leftovers", h.Leftovers == nil},
		{needEndWait, "EndWait", h.EndWait == nil},
		{needCluster, "Cluster.Members", !h.Cluster.complete()},
		{needLeader, "Cluster.Leader", h.Cluster.Leader == nil},
		{needMoveLeader, "Cluster.MoveLeader", h.Cluster.MoveLeader == nil},
		{needIsolate, "Cluster.Isolate and Cluster.Rejoin", h.Cluster.Isolate == nil || h.Cluster.Rejoin == nil},
	} {
		if needs&part.need != 0 && part.absent {
			names = append(names, part.name)
		}
	}
	return names
}

// schedule calls run for each check, and returns when all are done.
func schedule(checks []check, atOnce int, run func(check)) {
	work(checks, width{atOnce: atOnce}, run)
	disrupt(checks, run)
}

// work runs the checks that use the CPUs: the concurrent ones, then the load checks, which would make
// those late, and then those that run alone.
func work(checks []check, w width, run func(check)) {
	var concurrent, loads []check
	var background sync.WaitGroup
	othersDone := make(chan struct{})
	for _, r := range checks {
		switch {
		case r.alone || r.disruptive:
		case r.advisory == loadAdvice && !w.loadsAlongside:
			loads = append(loads, r)
		case r.background:
			r.othersDone = othersDone
			background.Go(func() { run(r) })
		default:
			concurrent = append(concurrent, r)
		}
	}
	together(concurrent, w.atOnce, run)
	together(loads, w.atOnce, run)
	close(othersDone)
	background.Wait()
	for _, disruptive := range []bool{false, true} {
		for _, r := range checks {
			if r.alone && r.disruptive == disruptive {
				run(r)
			}
		}
	}
}

// together runs up to limit checks at a time, the long ones first, and returns when all are done.
func together(checks []check, limit int, run func(check)) {
	var wg sync.WaitGroup
	places := make(chan struct{}, limit)
	for _, long := range []bool{true, false} {
		for _, r := range checks {
			if r.long == long {
				places <- struct{}{}
				wg.Go(func() {
					defer func() { <-places }()
					run(r)
				})
			}
		}
	}
	wg.Wait()
}

// disrupt runs the remaining checks, which disrupt the server and mostly wait.
func disrupt(checks []check, run func(check)) {
	for _, r := range checks {
		if r.disruptive && !r.alone {
			run(r)
		}
	}
}

// suite is a harness with the measurements that its checks share.
type suite struct {
	Harness
	caps  locker.Capabilities
	rtt   time.Duration                     // of an Acquire on an idle network
	slack time.Duration                     // the scheduling delay to allow for
	ahead func() time.Duration              // wallAhead, except in tests
	late  func(due time.Time) time.Duration // time.Since, except in tests

	choosesWidth bool // the harness has not set AtOnce

	longest time.Duration // the longest TTL that the backend is known to accept
	long    time.Duration // outlasting, or longest if that is less

	conns    connLimit
	reported sync.Map // for each common problem, the name of the check that described it
}

// slack returns the scheduling delay to allow for.
func slack() time.Duration {
	if os.Getenv("CI") == "true" {
		return 500 * time.Millisecond
	}
	return 100 * time.Millisecond
}

// newSuite opens a Locker to read its capabilities, and to measure its round trip and its longest TTL.
func newSuite(ctx context.Context, h Harness) (_ *suite, err error) {
	if h.Open == nil {
		return nil, errors.New("conformance: Harness.Open is required")
	}
	if h.TTL <= 0 {
		h.TTL = 2 * time.Second
	}
	s := &suite{Harness: h, choosesWidth: h.AtOnce <= 0, slack: slack(), ahead: wallAhead, late: time.Since}
	if s.choosesWidth {
		s.AtOnce = defaultAtOnce(runtime.GOMAXPROCS(0))
	}
	ctx, cancel := context.WithTimeout(ctx, s.watchdog())
	defer cancel()
	net := faultnet.NewNetwork()
	defer func() { err = errors.Join(err, net.Close()) }()
	l, err := h.Open(ctx, net)
	if err != nil {
		return nil, fmt.Errorf("conformance: the harness cannot open a Locker: %w", err)
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	s.caps = l.Capabilities()
	// Checks assume that a lease lasts exactly s.TTL, so choose one that the backend does not
	// round.
	step := max(s.caps.Granularity, 1)
	s.TTL = (max(s.TTL, s.caps.MinTTL) + step - 1).Truncate(step)
	if err := s.measure(ctx, l); err != nil {
		return nil, err
	}
	return s, nil
}

// watchdog is how long a check may run before it counts as hung.
func (s *suite) watchdog() time.Duration {
	return 15*s.lifetime() + 200*s.slack
}

// runChecks runs the checks and reports each result, one at a time.
func (s *suite) runChecks(ctx context.Context, checks []check, report func(Result)) {
	var mu sync.Mutex
	schedule(checks, s.AtOnce, func(r check) {
		result := s.run(ctx, r)
		mu.Lock()
		defer mu.Unlock()
		report(result)
	})
}

func (s *suite) newTrial(r check) *trial {
	return &trial{began: time.Now(), suite: s, check: r, id: strings.ToLower(rand.Text()[:10])}
}

// runTrial runs one check under a watchdog, and then looks for leaked goroutines.
func (s *suite) runTrial(ctx context.Context, t *trial) Result {
	r := t.check
	if r.needs&needEndWait != 0 && s.EndWait == nil && !s.caps.Fair {
		t.record(Skipped, "the backend does not queue its waiters")
		return t.result()
	}
	if r.needs&needShared != 0 && !s.caps.Shared {
		t.record(Skipped, "the backend has no shared leases")
		return t.result()
	}
	if missing := s.missing(r.needs); len(missing) > 0 {
		t.lacks(missing...)
		t.record(Skipped, "needs Harness.%s", strings.Join(missing, ", "))
		return t.result()
	}
	if r.needs&needMajority != 0 && s.Cluster.Asynchronous {
		t.record(Skipped, "an asynchronous cluster does not need a majority")
		return t.result()
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	t.cancel = cancel
	t.ctx = pprof.WithLabels(ctx, pprof.Labels(labelKey, t.id))
	done := make(chan struct{})
	go func() {
		// Goroutines inherit the profiler label, which attributes leaks and hangs to this check.
		pprof.SetGoroutineLabels(t.ctx)
		defer close(done)
		defer t.clean(cancel)
		defer t.recovered()
		defer t.lookForStuckKey()
		r.run(t)
	}()
	limit := t.timeLimit()
	if !t.wait(done, limit) {
		t.hung(fmt.Sprint("still running after ", limit))
		t.heal()
		cancel(errWatchdog)
		if !t.wait(done, 100*s.slack) {
			t.hung("abandoned the check, which ignored cancellation")
			return t.result()
		}
	}
	if left := leaked(t.id, 20*s.slack); left != "" {
		t.commonErrorf(Hygiene, "goroutines are left after Close", "\n%s", left)
	}
	t.skipIfBlind()
	return t.result()
}

// timeLimit is the watchdog of this trial. A repeat may have more to do than fits in the usual time.
func (t *trial) timeLimit() time.Duration {
	limit := t.watchdog() + t.check.extraTime + t.check.earlier.took
	if t.check.needs&needMajority != 0 {
		limit += t.leaderGrace()
	}
	if t.check.soaks {
		limit += t.Soak + 2*t.freed() + t.caps.Fallback // in the end, a waiter must get its key
		limit += t.Soak / 30                            // and a lease that is left to expire can outlast Soak
	}
	return limit
}

var errWatchdog = errors.New("conformance: the check timed out")

// wait reports whether done is closed within d.
func (t *trial) wait(done <-chan struct{}, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-done:
		return true
	case <-timer.C:
	}
	select { // both may be ready
	case <-done:
		return true
	default:
		return false
	}
}

// recovered turns a panic of a check into a failure.
func (t *trial) recovered() {
	if p := recover(); p != nil {
		t.Errorf(Hygiene, "panic: %v\n%s", p, debug.Stack())
	}
}

// source returns the file and line of a check's function.
func source(r check) string {
	entry := reflect.ValueOf(r.run).Pointer()
	file, line := runtime.FuncForPC(entry).FileLine(entry)
	return fmt.Sprintf("%s:%d", filepath.Base(file), line)
}
