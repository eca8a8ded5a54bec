package checks

import (
	"errors"
	"strconv"
	"time"

	"github.com/locker/locker"
)

var outageChecks = []check{{
	name: "wait-ends-in-outage",
	clause: "A Client's wait that ends while the server is unreachable should match ErrUnavailable " +
		"and not ErrHeld.",
	long: true,
	run:  waitEndsInOutage,
}}

// replyTimeout is how long a backend may wait for a reply before it must suspect an outage.
const replyTimeout = 3 * time.Second

// waitEndsInOutage partitions a waiter, with and without a connection reset. The contract only
// recommends ErrUnavailable, so a wrong error skips the check and does not fail it.
func waitEndsInOutage(t *trial) {
	observer, _ := t.open()
	holder := t.clientOf(observer, locker.WithTTL(t.long))
	var errs [2]error
	t.parallel(len(errs), func(i int) {
		held := t.hold(holder, t.key(strconv.Itoa(i))) // released after the waiters are closed
		errs[i] = t.partitionedWait(observer, held.Key(), i == 1)
	})
	for _, err := range errs {
		t.Logf("the wait returned: %v", err)
	}
	for _, err := range errs {
		if !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
			t.Skipf("the backend does not report an outage during a wait as ErrUnavailable")
		}
	}
}

// partitionedWait waits for a held key, partitions the waiter, and returns the error of the wait.
func (t *trial) partitionedWait(observer locker.Locker, key string, reset bool) error {
	wait := 2*t.TTL + replyTimeout + t.slack
	client, spy, net := t.spied(locker.WithWait(wait))
	before, result := t.beforeWait(observer, key, spy.Locker, net), make(chan error, 1)
	t.spawn(func() {
		_, err := client.Acquire(t.ctx, key)
		result <- err
	})
	t.waiting(observer, key, 1, before)
	poll(t.slack, func() bool { return t.still(net) }) // lets the waiter learn that the key is held
	net.Cut()
	defer net.Heal()
	if reset {
		net.Reset()
	}
	err := receive(t, result, wait+t.TTL+t.slack, "a wait ends at its limit during an outage")
	if err == nil {
		t.Fatalf(t.journal.classify(key), "a partitioned waiter acquired the held key %q", key)
	}
	if spy.grants.Load() > 0 { // the Client has discarded the lease as expired
		t.Fatalf(t.journal.classify(key), "Acquire of the held key %q returned no error to a partitioned waiter", key)
	}
	return err
}
