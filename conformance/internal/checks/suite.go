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
	name   string // stable: people quote it
	clause string // of the contract: what must be true, printed when it is not
	needs  need   // what the harness must offer
	alone  bool   // needs the processors: runs by itself, after the concurrent checks
	hurts  bool   // hurts the server: runs by itself, after all others
	long   bool   // takes several TTLs: begins before the others
	run    func(t *trial)

	background bool            // mostly idle: takes no slot, and runs alongside the concurrent checks
	othersDone <-chan struct{} // set for a background check; closed when those have finished
}

// need is a set of optional parts of a Harness.
type need uint

const (
	needExpire need = 1 << iota
	needPause
	needCrash
	needRestart
	needWipe
	needProcess
	needLeftovers
	needEndWait
	needCluster
	needLeader
	needMoveLeader
	needMajority
	needIsolate
)

// missing names what check r needs and h does not have.
func (h Harness) missing(needs need) []string {
	var names []string
	for _, part := range []struct {
		need   need
		name   string
		absent bool
	}{
		{needExpire, "Expire", h.Expire == nil},
		{needPause, "Server.Pause and Server.Resume", h.Server.Pause == nil || h.Server.Resume == nil},
		{needCrash, "Server.Crash", h.Server.Crash == nil},
		{needRestart, "Server.Restart", h.Server.Restart == nil},
		{needWipe, "Server.Wipe", h.Server.Wipe == nil},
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

// atOnce is how many checks run at the same time unless the harness says otherwise: they spend their time in waiting, not
// in working.
const atOnce = 16

// schedule calls run for each check, and returns when all are done.
func schedule(checks []check, atOnce int, run func(check)) {
	work(checks, atOnce, run)
	hurt(checks, run)
}

// work runs the checks that need the processors: the concurrent ones, then those that run alone.
func work(checks []check, atOnce int, run func(check)) {
	var wg, background sync.WaitGroup
	othersDone := make(chan struct{})
	for _, r := range checks {
		if r.background {
			r.othersDone = othersDone
			background.Go(func() { run(r) })
		}
	}
	slots := make(chan struct{}, atOnce)
	for _, long := range []bool{true, false} {
		for _, r := range checks {
			if !r.alone && !r.hurts && !r.background && r.long == long {
				slots <- struct{}{}
				wg.Go(func() {
					defer func() { <-slots }()
					run(r)
				})
			}
		}
	}
	wg.Wait()
	close(othersDone)
	background.Wait()
	for _, hurts := range []bool{false, true} {
		for _, r := range checks {
			if r.alone && r.hurts == hurts {
				run(r)
			}
		}
	}
}

// hurt runs the remaining checks, which disrupt the server and mostly wait.
func hurt(checks []check, run func(check)) {
	for _, r := range checks {
		if r.hurts && !r.alone {
			run(r)
		}
	}
}

// suite is a harness and what was measured of it.
type suite struct {
	Harness
	caps  locker.Capabilities
	rtt   time.Duration                     // one call on an idle link
	slack time.Duration                     // how late the scheduler of this machine may be
	ahead func() time.Duration              // wallAhead, but in tests
	late  func(due time.Time) time.Duration // time.Since, except in tests

	reported sync.Map // for each common problem, the name of the check that described it
}

// slack is how late the scheduler of this machine may be.
func slack() time.Duration {
	if os.Getenv("CI") == "true" {
		return 500 * time.Millisecond
	}
	return 100 * time.Millisecond
}

// newSuite opens one Locker, asks for its promises and measures its round trip.
func newSuite(ctx context.Context, h Harness) (_ *suite, err error) {
	if h.Open == nil {
		return nil, errors.New("conformance: Harness.Open is required")
	}
	if h.TTL <= 0 {
		h.TTL = 2 * time.Second
	}
	if h.AtOnce <= 0 {
		h.AtOnce = atOnce
	}
	s := &suite{Harness: h, slack: slack(), ahead: wallAhead, late: time.Since}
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
	// Checks take a lock that is valid after s.TTL for a violation, so use a TTL that is granted as is.
	step := max(s.caps.Granularity, 1)
	s.TTL = (max(s.TTL, s.caps.MinTTL) + step - 1).Truncate(step)
	for range 5 {
		began := time.Now()
		lease, err := l.Acquire(ctx, locker.Request{Key: "conformance/" + rand.Text(), ID: rand.Text(), TTL: long, NoWait: true})
		took := time.Since(began)
		if err == nil {
			err = l.Release(ctx, lease)
		}
		if err != nil {
			return nil, fmt.Errorf("conformance: cannot acquire and release a free key: %w", err)
		}
		if s.rtt == 0 || took < s.rtt {
			s.rtt = took
		}
	}
	return s, nil
}

// watchdog is the time after which a check hangs.
func (s *suite) watchdog() time.Duration {
	return 15*s.TTL + 200*s.slack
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

// once runs one check, under a watchdog, and then looks for what it left behind.
func (s *suite) once(ctx context.Context, r check) Result {
	t := &trial{began: time.Now(), suite: s, check: r, id: strings.ToLower(rand.Text()[:10])}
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
	t.ctx = pprof.WithLabels(ctx, pprof.Labels(labelKey, t.id))
	done := make(chan struct{})
	go func() {
		// The profiler knows the label of every goroutine that descends from this one: a check's leak and a check's
		// hang are told apart from those of its neighbours by it.
		pprof.SetGoroutineLabels(t.ctx)
		defer close(done)
		defer t.clean(cancel)
		defer t.recovered()
		r.run(t)
	}()
	if !t.wait(done, s.watchdog()) {
		t.Errorf(Liveness, "watchdog: still running after %v\n%s", s.watchdog(), goroutinesOf(t.id))
		t.heal()
		cancel(errWatchdog)
		if !t.wait(done, 100*s.slack) {
			t.Errorf(Liveness, "watchdog: abandoned the check, which ignored cancellation\n%s", goroutinesOf(t.id))
			return t.result()
		}
	}
	if left := leaked(t.id, 20*s.slack); left != "" {
		t.commonErrorf(Hygiene, "goroutines are left after Close", "\n%s", left)
	}
	return t.result()
}

var errWatchdog = errors.New("conformance: the check timed out")

// wait is true if done was closed within d.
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

// source is the file and line of a check's function.
func source(r check) string {
	entry := reflect.ValueOf(r.run).Pointer()
	file, line := runtime.FuncForPC(entry).FileLine(entry)
	return fmt.Sprintf("%s:%d", filepath.Base(file), line)
}
