package redlock

import (
	"flag"
	"fmt"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

var modelSeeds = flag.Int("model", 200, "how many seeds TestRedlockModel plays; make model plays 20,000")

// broken returns the guarantees that the run has violated.
func (r *modelRun) broken() (faults []string) {
	for i, a := range r.grants {
		for _, b := range r.grants[i+1:] { // in the order in which they were won
			switch {
			case a.token == b.token:
				faults = append(faults, fmt.Sprintf("token %d twice, for %d and %d", a.token, a.owner, b.owner))
			case a.won < b.began && a.token > b.token:
				faults = append(faults, fmt.Sprintf("token %d of %d after %d of %d", b.token, b.owner, a.token, a.owner))
			}
			if a.ended > b.won && b.ended > a.won && !r.heedless {
				faults = append(faults, fmt.Sprintf("overlap of %d [%d, %d] and %d [%d, %d]", a.owner, a.won, a.ended, b.owner, b.won, b.ended))
			}
		}
	}
	return faults
}

// TestRedlockModel finds no fault in the rules as they are.
func TestRedlockModel(t *testing.T) {
	t.Parallel()
	grants := 0
	for seed := range uint64(*modelSeeds) {
		run, faults := playModel(seed, modelRules{})
		grants += len(run.grants)
		if len(faults) > 0 {
			t.Fatalf("seed %d: %q", seed, faults)
		}
	}
	if least := 5 * *modelSeeds; grants < least {
		t.Errorf("%d grants in %d runs prove nothing: want %d", grants, *modelSeeds, least)
	}
	t.Logf("%d grants in %d runs", grants, *modelSeeds)
}

// TestRedlockModelFindsFaults turns off one rule at a time and expects a violation.
func TestRedlockModelFindsFaults(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, mutant := range map[string]struct {
		rules modelRules
		rare  uint64 // a seed shortly before one that shows a fault which most do not
	}{
		"no write-back":               {rules: modelRules{noWriteBack: true}},
		"not strict":                  {rules: modelRules{notStrict: true}},
		"plain counters with wipes":   {rules: modelRules{plainCounters: true}},
		"no floor after a wipe":       {rules: modelRules{noFloor: true}, rare: 2960},
		"no quarantine, clocks apart": {rules: modelRules{noQuarantine: true}},
		"late yields":                 {rules: modelRules{yieldsLater: true}},
		"trust from the answer":       {rules: modelRules{trustsAnswers: true}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			most := max(uint64(*modelSeeds), 500)
			for seed := mutant.rare; seed < mutant.rare+most; seed++ {
				if _, faults := playModel(seed, mutant.rules); len(faults) > 0 {
					t.Logf("seed %d: %s", seed, faults[0])
					return
				}
			}
			t.Fatalf("no fault in %d runs", most)
		})
	}
}

// TestRedlockModelRepairs covers a case that random runs rarely reach. A server loses B's vote, is
// repaired for A, and completes A's majority. Quarantined servers must therefore refuse repairs.
func TestRedlockModelRepairs(t *testing.T) {
	t.Parallel()
	const a, b = 1, 2
	both := func(rules modelRules) bool {
		r := &modelRun{rules: rules}
		for i := range r.servers {
			r.servers[i] = modelServer{born: -2 * modelQuarantine, gone: map[int]bool{}}
		}
		s := &r.servers
		votes := func(owner int, servers ...int) (n int) {
			for _, i := range servers {
				if r.vote(&s[i], owner, owner, 1) > 0 {
					n++
				}
			}
			return n
		}
		extended := func(servers ...int) (n int) {
			for _, i := range servers {
				held, _ := r.extend(&s[i], a, a)
				n += held
			}
			return n
		}
		heldByA := votes(a, 0, 1, 2) // 3 and 4 are down
		r.now = 900
		heldByA = min(heldByA, extended(0, 1, 2))
		until := r.now + modelTTL // for which 3 and 4 get a repair, which is delayed
		r.now = 950
		heldByB := votes(b, 3, 4)
		s[3] = modelServer{born: r.now, gone: map[int]bool{}}
		r.now = 960
		r.repair(&s[3], a, a, 1, until)
		r.now = 1800
		heldByA = min(heldByA, extended(0, 1, 3)) // 2 misses it
		r.now = 1905
		heldByB += votes(b, 2) // slow, too: B trusts its lock until 1950
		return heldByA >= modelQuorum && heldByB >= modelQuorum
	}
	if both(modelRules{}) {
		t.Error("A and B have the lock")
	}
	if !both(modelRules{repairsAll: true}) {
		t.Error("without the rule nothing happens either: it is not checked")
	}
}

// TestRedlockModelLateYield covers another rare case. An Extend counts a vote left from A's failed
// first attempt, and then that attempt's yield arrives.
func TestRedlockModelLateYield(t *testing.T) {
	t.Parallel()
	const a, b, first, second = 1, 2, 1, 2
	both := func(rules modelRules) bool {
		r := &modelRun{rules: rules}
		for i := range r.servers {
			r.servers[i] = modelServer{born: -2 * modelQuarantine, gone: map[int]bool{}}
		}
		s := &r.servers
		votes := func(owner, attempt int, servers ...int) (n int) {
			for _, i := range servers {
				if r.vote(&s[i], owner, attempt, 1) > 0 {
					n++
				}
			}
			return n
		}
		votes(a, first, 0) // the others have voted for somebody else; the answer is lost, and the yield slow
		r.now = 100
		heldByA := votes(a, second, 1, 2, 3)
		r.now = 900
		extended := 0
		for _, i := range []int{0, 1, 2} { // 3 misses it
			held, _ := r.extend(&s[i], a, second)
			extended += held
		}
		heldByA = min(heldByA, extended)
		r.yield(&s[0], a, first)
		r.now = 1200
		return heldByA >= modelQuorum && votes(b, 3, 0, 3, 4) >= modelQuorum
	}
	if both(modelRules{}) {
		t.Error("A and B have the lock")
	}
	if !both(modelRules{extendsOld: true}) {
		t.Error("without the rule nothing happens either: it is not checked")
	}
}
