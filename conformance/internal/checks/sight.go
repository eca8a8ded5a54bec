package checks

import (
	"maps"
	"slices"
	"time"

	"github.com/locker/locker"
)

// Many assertions can fail only if a call is made at the right moment, which a slow machine can miss.
// This file keeps a check that has missed every such moment from passing.

// looked records whether the check was in time to do what is described. If it never is, it is skipped.
func (t *trial) looked(what string, inTime bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.findings.looks == nil {
		t.findings.looks = make(map[string]bool)
	}
	t.findings.looks[what] = t.findings.looks[what] || inTime
}

// lookedAtEnd is looked for a request for the key of a lease. It was sent at asked, and has just
// returned. Only one in the last quarter of the lease can show that the key is freed early.
func (t *trial) lookedAtEnd(lease locker.Lease, asked time.Time) {
	t.looked(probeNearEnd, early(lease, asked) <= lease.TTL/4 && remaining(lease) > 0)
}

const probeNearEnd = "try a key shortly before its lease ends"

// skipIfBlind skips a check that would otherwise pass, if it was never in time for something.
func (t *trial) skipIfBlind() {
	t.mu.Lock()
	looks, outcome := maps.Clone(t.findings.looks), t.findings.outcome
	t.mu.Unlock()
	for _, what := range slices.Sorted(maps.Keys(looks)) {
		if !looks[what] && outcome == Passed {
			t.record(Skipped, "not exercised in full: the machine or the server was too slow to %s", what)
			return
		}
	}
}
