package checks

import (
	"errors"
	"strconv"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// asReader sets Request.Shared.
func asReader(req *locker.Request) { req.Shared = true }

// reader is a shared lease with the Locker that holds it.
type reader struct {
	l     locker.Locker
	lease locker.Lease
}

// read acquires a shared lease on a key that no writer holds or waits for, or ends the check. The
// lease is long unless change sets a TTL.
func (t *trial) read(l locker.Locker, key string, change ...func(*locker.Request)) reader {
	req := t.request(key, append([]func(*locker.Request){asReader, noWait, ttl(t.long)}, change...)...)
	lease, err := l.Acquire(t.ctx, req)
	if err != nil {
		t.Fatalf(Liveness, "a reader cannot acquire %q, which has no writer: %v", key, err)
	}
	t.verifyLease(req, lease)
	return reader{l, lease}
}

// leave releases readers that must still hold their key.
func (t *trial) leave(readers ...reader) {
	for _, r := range readers {
		t.release(r.l, r.lease)
	}
}

// stillRead verifies that the readers keep the observer out and can be extended.
func (t *trial) stillRead(observer locker.Locker, readers ...reader) {
	for _, r := range readers {
		t.mustBeHeld(observer, r.lease.Key)
		if token := t.extend(r.l, r.lease).Token; token != r.lease.Token {
			t.Errorf(Fencing, "Extend changed a reader's token from %d to %d", r.lease.Token, token)
		}
	}
}

// ended verifies that a reader can no longer be extended.
func (t *trial) ended(r reader, how string) {
	if _, err := r.l.Extend(t.ctx, r.lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf(Liveness, "Extend of a reader of %q that %s returned %v, want ErrLost", r.lease.Key, how, err)
	}
}

// refusesReaders verifies that l cannot acquire the key as a reader.
func (t *trial) refusesReaders(l locker.Locker, key, why string) {
	if lease, held := t.try(l, key, asReader); !held {
		t.Errorf(t.journal.classify(key), "a reader acquired %q although %s", key, why)
		t.release(l, lease)
	}
}

// granted waits for the grant of a waiter that nothing blocks any more.
func (t *trial) granted(waiter <-chan grant, what string) locker.Lease {
	return receive(t, waiter, max(t.caps.Fallback+t.slack, t.freed()), what).lease
}

// lockers opens n Lockers.
func (t *trial) lockers(n int) []locker.Locker {
	all := make([]locker.Locker, n)
	for i := range all {
		all[i], _ = t.open()
	}
	return all
}

// scenarios runs independent parts of a check concurrently, each on its own key.
func (t *trial) scenarios(parts ...func(t *trial, key string)) {
	t.parallel(len(parts), func(i int) { parts[i](t, t.key(strconv.Itoa(i))) })
}

// extendAll renews leases that must still be held, and replaces them with the results.
func (t *trial) extendAll(l locker.Locker, leases []locker.Lease) {
	if faultnet.BatchLimit(l) < len(leases) {
		for i, lease := range leases {
			leases[i] = t.extend(l, lease)
		}
		return
	}
	for i, result := range faultnet.ExtendBatch(t.ctx, l, leases) {
		if result.Err != nil {
			t.Fatalf(Liveness, "extending a reader of %q in a batch: %v", leases[i].Key, result.Err)
		}
		leases[i] = result.Lease
	}
}
