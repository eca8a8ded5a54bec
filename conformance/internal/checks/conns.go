package checks

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
)

// connLimit enforces Harness.MaxConns. How many connections a check needs depends on the backend, so
// a check that reaches the limit is stopped, and starts over by itself.
type connLimit struct {
	open    atomic.Int64
	running sync.RWMutex // held for reading by a check that runs among others
}

var errCrowded = errors.New("conformance: the suite has reached Harness.MaxConns")

// runsThroughout reports whether the check lasts until the others are done. Such a check opens a few
// connections at the start, and can neither wait for the others nor be repeated.
func (r check) runsThroughout() bool { return r.othersDone != nil }

// shortOfConns reports whether a check that runs throughout must keep its connections few.
func (t *trial) shortOfConns() bool {
	const ample = 64
	return t.MaxConns > 0 && t.MaxConns < ample
}

// admit implements faultnet.Admit.
func (t *trial) admit() (done func(), _ error) {
	done = func() { t.conns.open.Add(-1) }
	if t.conns.open.Add(1) > int64(t.MaxConns) && !t.check.runsThroughout() {
		done()
		soFar := t.result()
		t.beforeCrowding.CompareAndSwap(nil, &soFar)
		t.crowded.Store(true)
		t.cancel(errCrowded)
		return nil, errCrowded
	}
	return done, nil
}

// once runs one check within Harness.MaxConns.
func (s *suite) once(ctx context.Context, r check) Result {
	if s.MaxConns <= 0 || r.runsThroughout() {
		return s.runTrial(ctx, s.newTrial(r))
	}
	var result Result
	for _, mode := range []sync.Locker{s.conns.running.RLocker(), &s.conns.running} {
		mode.Lock()
		t := s.newTrial(r)
		result = s.runTrial(ctx, t)
		mode.Unlock()
		if !t.crowded.Load() {
			return result
		}
		if soFar := t.beforeCrowding.Load(); soFar.Outcome == Failed { // for a reason of its own
			return *soFar
		}
	}
	return Result{
		Name: result.Name, Clause: result.Clause, Source: result.Source, Took: result.Took,
		Outcome: Skipped, Needs: "MaxConns", Seen: fmt.Sprintf("needs more than %d connections\n", s.MaxConns),
	}
}
