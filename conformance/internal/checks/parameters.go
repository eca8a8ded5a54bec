package checks

import (
	"fmt"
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
	name:       "long-leases",
	clause:     "Nobody else gets the key before Start + TTL, even with the default TTL or a longer one.",
	background: true,
	run:        longLeases,
}}

func identicalLabels(t *trial) {
	first, observer := t.contender("the first holder"), t.contender("the observer")
	seconds := []contender{t.contender("another client"), {first.Locker, "another goroutine"}}
	for _, second := range seconds {
		l := t.ledger("Contenders with the same label")
		stale := l.mustAcquire(first, long)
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

// longLeases holds leases without renewing them while the other checks run, and for at least the
// default TTL.
func longLeases(t *trial) {
	holder, observer := t.contender("the holder"), t.contender("the observer")
	deadline := time.Now().Add(t.watchdog() * 4 / 5)
	var ledgers []*ledger
	for _, d := range []time.Duration{defaultTTL, time.Minute, 10 * time.Minute} {
		for _, extended := range []bool{false, true} {
			l := t.ledger(fmt.Sprintf("A lease of %v", d))
			defer l.release(holder)
			if err := l.acquire(t.ctx, holder, l.request(d)); err != nil {
				t.Logf("a TTL of %v was not checked: %v", d, err) // a backend may refuse it
				break
			}
			if extended {
				l.confirm(holder)
			}
			ledgers = append(ledgers, l)
		}
	}
	began := time.Now()
	var watched time.Duration // the greatest age at which a lease was seen held
	for len(ledgers) > 0 && !t.failed() && time.Now().Before(deadline) {
		for _, l := range ledgers {
			if lease, _ := l.claim(holder); remaining(lease) > 0 && l.probe(observer) {
				watched = time.Since(began)
			}
		}
		if time.Since(began) < defaultTTL {
			t.pass(time.Second)
		} else if t.wait(t.check.othersDone, time.Second) {
			break
		}
	}
	if watched == 0 {
		t.Skipf("not exercised: no lease of %v or longer was seen held", defaultTTL)
	}
	t.Logf("watched %d leases for up to %v", len(ledgers), watched.Round(time.Second))
}
