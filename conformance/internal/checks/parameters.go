package checks

import (
	"fmt"
	"strings"
	"time"

	"github.com/locker/locker"
)

// defaultTTL is the TTL of a locker.Client with no options.
const defaultTTL = 15 * time.Second

// parameterChecks use the labels and IDs of production, which the other checks avoid.
var parameterChecks = []check{{
	name:   "identical-labels",
	clause: "A grant belongs to its request ID. Contenders with the same Holder exclude each other.",
	run:    identicalLabels,
}, {
	name:   "similar-ids",
	clause: "Request IDs that differ in any byte are different owners, and every valid ID works.",
	run:    similarIDs,
}}

func identicalLabels(t *trial) {
	first, observer := t.contender("the first holder"), t.contender("the observer")
	seconds := []contender{t.contender("another client"), {first.Locker, "another goroutine"}}
	for _, second := range seconds {
		l := t.ledger("Contenders with the same label")
		stale := l.mustAcquire(first, t.long)
		l.probe(second)
		l.release(first)
		if !l.take(second) {
			t.Fatalf(Liveness, "%s cannot acquire a released key", second.name)
		}
		l.note("the first holder extends, releases and withdraws its released lease")
		_ = l.extend(t.ctx, first, stale) // the ledger reports a success
		l.discard(first, stale)
		l.discard(first, locker.Lease{Key: stale.Key, ID: stale.ID})
		l.probe(observer)
		l.confirm(second)
		l.release(second)
	}
}

func similarIDs(t *trial) {
	first, second := t.contender("the holder"), t.contender("the rival")
	suffixes := [][2]string{
		{"0123456789abcdef0123456a", "0123456789abcdef0123456b"}, // IDs of the greatest length
		{"id", "ID"},
		{"id", "id2"},
		{"id2", "id"},
		{"id", "i_"},
		{"id", "i*"},
		{"id|1:1", "id"},
		{punctuation[:16], punctuation[:15]},
		{punctuation[16:], punctuation[17:]},
	}
	for _, suffix := range suffixes {
		l, prefix := t.ledger(fmt.Sprintf("IDs that end in %q", suffix)), word(12)
		req, rival := l.request(t.long), l.request(t.long)
		req.ID, rival.ID = prefix+suffix[0], prefix+suffix[1]
		for range 2 { // the second Acquire must recognize the stored ID
			if err := l.acquire(t.ctx, first, req); err != nil {
				t.Fatalf(Liveness, "Acquire of %q with the ID %q: %v", req.Key, req.ID, err)
			}
		}
		_ = l.acquire(t.ctx, second, rival) // the ledger reports a success
		l.discard(second, locker.Lease{Key: rival.Key, ID: rival.ID})
		l.probe(second)
		l.confirm(first)
		l.release(first)
		if t.failed() {
			return
		}
	}

	// A backend may refuse a label that its server cannot store, but must not damage the record.
	l := t.ledger("A label with a NUL byte and separators")
	req := l.request(t.long)
	req.Holder = "a\x00" + strings.Repeat("|0,0:0;0 0\t0\n0", 2)
	if l.acquire(t.ctx, first, req) == nil {
		l.probe(second)
		l.confirm(first)
		l.release(first)
	}
}
