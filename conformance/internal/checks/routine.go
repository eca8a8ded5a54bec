package checks

import (
	"strconv"

	"github.com/locker/locker"
)

// routineChecks verify that the everyday events of a healthy network fail no call and cost no lock.
// A safe backend can fail them, so they are only warnings unless the harness sets StrictRoutine.
var routineChecks = []check{{
	name:     "routine-closed-connections",
	clause:   "If the server closes idle connections, no call fails and no lock is lost.",
	advisory: routineAdvice,
	run:      func(t *trial) { t.routine((*Network).HangUp) },
}, {
	name: "routine-forgotten-connections",
	clause: "If every idle connection is reset on its next use, as behind a NAT, no call fails and " +
		"no lock is lost.",
	advisory: routineAdvice,
	run:      func(t *trial) { t.routine((*Network).Forget) },
}, {
	name:     "routine-reset-request",
	clause:   "If one request is reset on its way to the server, no call fails and no lock is lost.",
	advisory: routineAdvice,
	run:      func(t *trial) { t.routine((*Network).ResetNext) },
}}

// routine causes the event before each call of a Client. It holds no lock across the event if the
// backend declares that a lock ends with its connection.
func (t *trial) routine(event func(*Network)) {
	l, net := t.open()
	client := t.clientOf(l, locker.WithTTL(t.long))
	t.warm(l)
	if net.Stats().Dials == 0 {
		t.Skipf("the backend has no connections")
	}
	after := func(name string, call func() error) {
		t.fillPool(l, net)
		event(net)
		if err := call(); err != nil {
			t.Fatalf(Liveness, "%s failed although the server is healthy: %v", name, err)
		}
		net.Heal()
	}
	locksOutliveConnections := t.caps.EarlyFree&locker.EarlyFreeDisconnect == 0

	var lock *locker.Lock
	after("Acquire", func() (err error) {
		lock, err = client.Acquire(t.ctx, t.key(""), locker.WithNoWait())
		return err
	})
	if locksOutliveConnections {
		after("Extend", func() error { return lock.Extend(t.ctx) })
		after("Release", func() error { return lock.Release(t.ctx) })
	} else if err := lock.Release(t.ctx); err != nil {
		t.Fatalf(Liveness, "releasing a lock that was acquired after the event: %v", err)
	}
	if inspector, ok := locker.As[locker.Inspector](l); ok {
		after("Inspect", func() error {
			_, err := inspector.Inspect(t.ctx, t.key(""))
			return err
		})
	}
}

// fillPool makes overlapping calls, so that a backend with a pool has several idle connections. It
// then waits until the network is quiet.
func (t *trial) fillPool(l locker.Locker, net *Network) {
	const callers = 4
	net.Delay(t.slack/50, 0)
	t.parallel(callers, func(i int) { t.release(l, t.acquire(l, t.key("pool/"+strconv.Itoa(i)+"/"+word(8)))) })
	net.Delay(0, 0)
	poll(t.slack, func() bool { return t.still(net) })
}
