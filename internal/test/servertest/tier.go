package servertest

import (
	"flag"
	"os"
	"path"
	"regexp"
	"strings"
	"testing"
)

// The tests have three tiers, and each includes the one before:
//
//	short      go test -short               no servers
//	standard   go test                      single servers
//	long       LOCKER_TEST_LONG=1 go test   everything
//
// A conformance suite that is asked for with -run leaves out no check.

// isShort is like [testing.Short], but also works in TestMain and in programs.
func isShort() bool {
	if !testing.Testing() {
		return false
	}
	if !flag.Parsed() {
		flag.Parse()
	}
	return testing.Short()
}

func inLongTier() bool { return os.Getenv("LOCKER_TEST_LONG") != "" }

// RunsLong reports whether the long tier is running, for a test that does more there.
func RunsLong(tb testing.TB) bool {
	tb.Helper()
	if !inLongTier() {
		Must(tb, noteDeferred(patternOf(tb.Name())))
	}
	return inLongTier()
}

// Standard leaves a test out of the short tier. Starting a server does that too.
func Standard(tb testing.TB) {
	tb.Helper()
	if testing.Short() {
		tb.Skip("not a short test: use make test")
	}
}

// Long leaves a test to the long tier. Long tests need more than go test's default timeout.
func Long(tb testing.TB) {
	tb.Helper()
	if !RunsLong(tb) {
		tb.Skip("long test: set LOCKER_TEST_LONG=1, or use make test-long PKG=…")
	}
	longTests.Store(tb.Name(), true)
}

// Rows is a test that runs only some conformance checks.
type Rows struct {
	*testing.T
	selects func(check string) bool // nil selects all
}

// Run runs a check if it is selected.
func (r Rows) Run(name string, test func(Rows)) bool {
	if r.selects != nil && !r.selects(name) {
		return true
	}
	return r.T.Run(name, func(t *testing.T) { test(Rows{T: t}) })
}

// Skip skips a check, but fails outageCheck, which the suite skips only if a backend hides an outage.
func (r Rows) Skip(args ...any) {
	r.Helper()
	if path.Base(r.Name()) == outageCheck {
		r.Fatal(args...)
	}
	r.T.Skip(args...)
}

const outageCheck = "wait-ends-in-outage"

// longChecks take many TTLs, need the server to themselves, or keep the processors busy.
var longChecks = regexp.MustCompile("^(" + strings.Join([]string{
	"disturbed-.*", "interleaved-.*", "load-.*", "resumes-after-.*", ".*-is-honored", ".*-under-faults", ".*linearizable",
	"belief-windows", "conservative-deadline", "dead-waiters", "errors-are-not-answers", "extend-batch",
	"healthy-after-loss", "heartbeat-holds", "keys-are-independent", "late-by-a-moment",
	"locks-are-not-forgotten", "long-leases", "no-leftovers", "nothing-piles-up", "one-remote-waiter",
	"readers-waiting-writer", "retaken-keys", "server-refuses-writes", "server-starts-timer", "shared-timer", "small-pool",
	"slow-renewal", "stale-after-restart", "token-survives-crash", "ttl-per-call", "wait-bound-race", "waited-grant", outageCheck,
}, "|") + ")$")

// waitingChecks take a few TTLs, or restart the server. Unlike longChecks, they run on every topology.
var waitingChecks = regexp.MustCompile("^(" + strings.Join([]string{
	"acquire-ctx-is-not-the-hold", "durability", "early-warning", "late-extend", "max-hold", "no-heartbeat",
	"quiet-after-release", "readers-expiry", "readers-partition", "release-after-expiry",
	"restart.*", "server-pause", "slow-grant", "transfer-expiry",
}, "|") + ")$")

// ByTier leaves the slow conformance checks to the long tier.
func ByTier(t *testing.T) Rows {
	return split(t, func(check string) bool { return !longChecks.MatchString(check) && !waitingChecks.MatchString(check) })
}

// Short leaves all but the matching checks to the long tier.
func Short(t *testing.T, checks string) Rows { return split(t, regexp.MustCompile(checks).MatchString) }

// split divides a suite between the standard and the long tier.
func split(t *testing.T, isStandard func(check string) bool) Rows {
	switch {
	case runsOnlyDeferred():
		return Rows{t, func(check string) bool { return !isStandard(check) || isLongTest(t.Name()) }}
	case RunsLong(t), IsNamed():
		return Rows{T: t}
	}
	return Rows{t, isStandard}
}

// routedChecks are the slow checks whose result depends on how requests reach the servers.
var routedChecks = regexp.MustCompile(`^(load-.*|.*-under-faults|linearizable|extend-batch|no-leftovers|server-refuses-writes|token-survives-crash)$`)

// Topology is for a backend whose whole suite also runs on a single server. It leaves out the slow
// checks that would repeat the same lease logic.
func Topology(t *testing.T) Rows {
	return Rows{t, func(check string) bool {
		return IsNamed() || !longChecks.MatchString(check) || routedChecks.MatchString(check)
	}}
}

// Essentials matches the checks of tokens and exclusion.
const Essentials = "^(token|exclusive)"

// Variant limits a suite that repeats another one, with a different setting, to the matching checks.
func Variant(t *testing.T, checks string) Rows {
	if IsNamed() {
		return Rows{T: t}
	}
	return Rows{t, regexp.MustCompile(checks).MatchString}
}

// Only limits a suite to the matching checks, even with -run. It is for a mock that cannot pass the rest.
func Only(t *testing.T, checks string) Rows { return Rows{t, regexp.MustCompile(checks).MatchString} }

// IsNamed reports whether somebody has asked for the tests with -run.
func IsNamed() bool { return flag.Lookup("test.run").Value.String() != "" && !runsOnlyDeferred() }
