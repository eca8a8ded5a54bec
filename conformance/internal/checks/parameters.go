package checks

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/locker/locker"
)

// defaultTTL is the TTL of a locker.Client with no options.
const defaultTTL = 15 * time.Second

// parameterChecks use the labels and TTLs of production, which the other checks avoid.
var parameterChecks = []check{{
	name:   "identical-labels",
	clause: "A grant belongs to its request ID. Contenders with the same Holder exclude each other.",
	run:    identicalLabels,
}, {
	name:   "similar-ids",
	clause: "Request IDs that differ in any byte are different owners, and every valid ID works.",
	run:    similarIDs,
}, {
	name: "long-leases",
	clause: "Nobody else gets the key before Start + TTL, even if the TTL is long and the holder is " +
		"partitioned. The tokens of an unused key keep increasing.",
	background: true,
	soaks:      true,
	run:        longLeases,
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

// longLeases holds leases without renewing them while the other checks run, and for at least the
// default TTL and Harness.Soak.
func longLeases(t *trial) {
	holder, observer := t.contender("the holder"), t.contender("the observer")
	least := max(defaultTTL, t.Soak)
	deadline := time.Now().Add(t.watchdog()*4/5 + t.Soak)

	// These keys are left alone until the end, in case the server drops only idle records.
	longest := min(max(10*time.Minute, 2*t.Soak), locker.MaxTTL)
	idle := t.longLease(holder, longest)
	if _, granted := idle.claim(holder); !granted {
		longest = t.longest
		idle = t.longLease(holder, longest)
	}
	unused := t.longLease(holder, defaultTTL)
	unused.release(holder)

	var ledgers []*ledger
	for _, d := range slices.Compact([]time.Duration{defaultTTL, t.long, longest}) {
		ledgers = append(ledgers, t.newAndExtended(holder, d)...)
	}
	// A driver's keepalives can hide that the server has granted a shorter TTL than the lease has.
	remote, net := t.open()
	partitioned := contender{remote, "the partitioned holder"}
	silent := t.newAndExtended(partitioned, longest)
	ledgers = append(ledgers, silent...)
	net.Cut()

	began := time.Now()
	var watched time.Duration // the greatest age at which a lease was seen held
	for done := false; !done && !t.failed(); {
		if age := time.Since(began); age < least {
			t.pass(min(time.Second, least-age))
		} else {
			t.wait(t.check.othersDone, time.Second)
		}
		done = time.Since(began) >= least && t.wait(t.check.othersDone, 0) || time.Now().After(deadline)
		for _, l := range ledgers {
			if l.claimed() && l.probe(observer) {
				watched = time.Since(began)
			}
		}
	}
	net.Heal()
	for _, l := range silent {
		l.release(partitioned) // here, because a cleanup would not repeat it on a new connection
	}
	idle.probe(observer)
	unused.mustBeFree(observer, "its holder released it") // the ledger compares the tokens
	if watched == 0 {
		t.Skipf("not exercised: no lease of %v or longer was seen held", defaultTTL)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.watched = watched
}

// longLease gives the holder a lease of d on a new key until the check ends, unless the backend
// refuses that TTL.
func (t *trial) longLease(holder contender, d time.Duration) *ledger {
	l := t.ledger(fmt.Sprintf("A lease of %v", d))
	t.cleanup(func() { l.release(holder) })
	req := l.request(d)
	if err := l.acquire(t.ctx, holder, req); err != nil {
		t.Logf("a TTL of %v was not checked: %v", d, err)
		l.withdraw(holder, req.ID, err)
	}
	return l
}

// newAndExtended calls longLease twice, and extends one of the leases.
func (t *trial) newAndExtended(holder contender, d time.Duration) []*ledger {
	extended := t.longLease(holder, d)
	extended.confirm(holder)
	return []*ledger{t.longLease(holder, d), extended}
}
