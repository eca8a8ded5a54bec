package checks

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxClients limits the concurrent executions of a check. Each has a Locker of its own.
	maxClients = 6
	// maxMisses is how many executions of an experiment may miss their scenario, for example
	// because a lease expired on a busy machine before the call began.
	maxMisses = 3
)

// explorer runs the experiments of one check.
type explorer struct {
	t               *trial
	rival, observer contender
	deadline        time.Time // for starting an execution; well before the watchdog
	audits          sync.WaitGroup
	disrupted       atomic.Int64 // executions in which the disruption took place
}

// explore runs the experiments. If one is incomplete, the check is skipped rather than passed.
func (t *trial) explore(experiments []experiment) {
	ex := &explorer{
		t: t, rival: t.contender("the rival"), observer: t.contender("the observer"),
		deadline: time.Now().Add(t.watchdog() * 2 / 3),
	}
	defer ex.audits.Wait()
	gaps := make([]error, len(experiments))
	var next atomic.Int64
	t.parallel(maxClients, func(int) {
		for i := int(next.Add(1)) - 1; i < len(experiments); i = int(next.Add(1)) - 1 {
			gaps[i] = ex.sweep(experiments[i])
		}
	})
	if ex.disrupted.Load() == 0 {
		t.Skipf("not exercised: no call could be paused and disrupted; does the harness use the Network?")
	}
	t.Logf("disrupted %d calls in %d experiments", ex.disrupted.Load(), len(experiments))
	if err := errors.Join(gaps...); err != nil {
		t.Skipf("not exercised in full: %v", err)
	}
}

// sweep disrupts the first request of a call, then the second request of a new call, and so on
// until a call returns before it reaches the request. The error says what was left out.
func (ex *explorer) sweep(x experiment) error {
	for n, misses := 1, 0; !ex.t.failed(); {
		if !ex.t.hasTime(ex.deadline) {
			return fmt.Errorf("%v: out of time at request %d", x, n)
		}
		switch paused, err := ex.execute(x, n); {
		case err != nil:
			if misses++; misses == maxMisses {
				return fmt.Errorf("%v at request %d: %w", x, n, err)
			}
		case paused:
			ex.disrupted.Add(1)
			n++
		default:
			return nil
		}
	}
	return nil
}

// execute runs x with a new client on a new key, and reports whether the call reached request n.
func (ex *explorer) execute(x experiment, n int) (paused bool, err error) {
	t := ex.t
	e := t.execution(x, fmt.Sprintf("%v at request %d", x, n))
	e.rival, e.observer = ex.rival, ex.observer
	paused, err = e.run(n)
	if err := e.client.Close(); err != nil {
		t.Errorf(Hygiene, "Close: %v", err)
	}
	ex.audits.Go(e.audit)
	return paused, err
}
