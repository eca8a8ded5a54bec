package checks

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

var plantedRemoteBugs = []struct {
	method      string
	bug         remoteBug
	check, want string
}{
	{"Transfer", lateCopyShortens, "disturbed-transfer", "two holders"},
	{"Transfer", withdrawsLocally, "disturbed-transfer", "the request was withdrawn"},
	{"Transfer", repeatKeepsLabel, "disturbed-transfer", "the server has the label"},
	{"Transfer", repeatKeepsLost, "transfer-expiry", "Lost of a repeated Transfer"},
	{"Transfer", repeatKeepsTimer, "disturbed-transfer", "two holders"},
	{"Transfer", checksThenWrites, "disturbed-transfer", "two holders"},
	{"Transfer", startsAtReply, "disturbed-transfer", "two holders"},
	{"Transfer", reportsErrorAsLoss, "disturbed-transfer", "want nil"},
	{"Transfer", outlivesItsContext, "disturbed-transfer", "did not return"},
	{"Transfer", hidesItsContext, "disturbed-transfer", "want Canceled"},
	{"Transfer", clientSetsExpiry, "server-starts-timer", "request of Transfer"},
	{"Acquire", startsAtReply, "disturbed-acquire", "two holders"},
	{"Acquire", clientSetsExpiry, "server-starts-timer", "request of Acquire"},
	{"Extend", startsAtReply, "disturbed-extend", "two holders"},
	{"Extend", clientSetsExpiry, "server-starts-timer", "request of Extend"},
	{"ExtendBatch", startsAtReply, "disturbed-batch", "two holders"},
	{"Release", reportsErrorAsLoss, "disturbed-release", "want nil"},
	{"Release", reportsErrorAsDone, "disturbed-cleanup", "returned nil"},
	{"Break", checksThenWrites, "disturbed-break", "two holders"},
	{"Extend", findsOwnWrite, "disturbed-then-renewed", "and a later renewal"},
	{"Extend", findsOwnWriteLater, "disturbed-then-renewed", "the client renews its lease"},
	{"ExtendBatch", findsOwnWrite, "disturbed-then-renewed", "ExtendBatch, with"},
	{"ExtendBatch", findsOwnWriteLater, "disturbed-then-renewed", "ExtendBatch, with"},
	{"Transfer", conflictIsLoss, "disturbed-transfer", "was only renewed"},
	{"Release", conflictIsLoss, "disturbed-release", "was only waited for"},
	{"Transfer", takesFromSuccessor, "transfer-expiry", "[exclusion]"},
	{"Acquire", forgetsTransferred, "transfer-late-acquire", "remember from.ID"},
	{"Acquire", remembersLocally, "transfer-late-acquire", "transferred and released"},
	{"Acquire", refusalIsHeld, "server-refuses-writes", "Acquire of a free key"},
	{"Extend", refusalIsLoss, "server-refuses-writes", "only refused writes"},
	{"ExtendBatch", refusalIsLoss, "server-refuses-writes", "only refused writes"},
	{"Release", refusalIsLoss, "server-refuses-writes", "only refused writes"},
	{"Transfer", refusalIsLoss, "server-refuses-writes", "only refused writes"},
	{"Break", refusalIsLoss, "server-refuses-writes", "only refused writes"},
	{"Extend", refusalIsDone, "server-refuses-writes", "two holders"},
	{"Extend", readerHidesErrors, "server-refuses-writes", "Extend of a brief shared lease"},
	{"ExtendBatch", pipelineHidesErrors, "server-refuses-writes", "two holders"},
	{"ExtendBatch", outlivesItsContext, "cancel-blocked", "ExtendBatch while"},
	{"Transfer", refusalIsDone, "server-refuses-writes", "the former lease can still be renewed"},
	{"ClaimRecord", refusalIsDone, "server-refuses-writes", "a refused ClaimRecord"},
	{"WriteRecord", refusalIsDone, "server-refuses-writes", "a refused WriteRecord"},
	{"WriteRecord", refusalIsLoss, "server-refuses-writes", "WriteRecord with the newest token"},
	{"Release", refusalIsDone, "server-refuses-writes", "returned nil"},
}

// margins are those of a server with an exact clock, and of one that counts whole seconds.
var margins = []time.Duration{0, 2 * time.Second}

func checkRemote(t *testing.T, h func() Harness, check string, want Outcome, texts ...string) {
	t.Helper()
	onFakeClock(t, func(t *testing.T) {
		strict := h()
		strict.StrictRoutine = true
		saw(t, newTestSuite(t, strict).once(t.Context(), checksNamed(t, check)[0]), want, texts...)
	})
}

func TestRemoteBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	for _, margin := range margins {
		for _, p := range plantedRemoteBugs {
			t.Run(fmt.Sprintf("%v/%s/%s", margin, p.method, p.bug), func(t *testing.T) {
				checkRemote(t, func() Harness { return remoteHarness(p.method, p.bug, margin) }, p.check, Failed, p.want)
			})
		}
	}
}

func TestCorrectRemotePasses(t *testing.T) {
	checks := make(map[string]bool)
	for _, p := range plantedRemoteBugs {
		checks[p.check] = true
	}
	for _, margin := range margins {
		for check := range checks {
			t.Run(fmt.Sprintf("%v/%s", margin, check), func(t *testing.T) {
				checkRemote(t, func() Harness { return remoteHarness("", "", margin) }, check, Passed)
			})
		}
	}
}

func TestRoundedTTLIsNotBlamedOnADisturbance(t *testing.T) {
	const cause = "is the TTL rounded down?"
	for check, other := range map[string]remoteBug{"disturbed-extend": startsAtReply, "disturbed-then-renewed": findsOwnWrite} {
		for _, bug := range []remoteBug{roundsTTLDown, other} {
			onFakeClock(t, func(t *testing.T) {
				h := remoteHarness("Extend", bug, 0)
				h.TTL = 1300 * time.Millisecond
				r := runNamed(t, h, check)
				saw(t, r, Failed, "two holders", "the requested TTL is 1.")
				if got, want := strings.Contains(r.Seen, cause), bug == roundsTTLDown; got != want {
					t.Errorf("%s: the report blames the TTL: got %t, want %t\n%v", bug, got, want, r)
				}
			})
		}
	}
}

func TestLongExpiryIsReportedAsUnchecked(t *testing.T) {
	h := func() Harness { return remoteHarness("", "", maxOverstay+time.Second) }
	for _, check := range []string{"server-starts-timer", "disturbed-extend"} {
		checkRemote(t, h, check, Skipped, "Expiry is 6")
	}
}

// The server keeps each lease for longer than its TTL, and reports the true remaining time.
func TestRemainingMayIncludeDeclaredExpiry(t *testing.T) {
	servertest.Long(t)
	const margin = 2 * time.Second
	longer := ttlAtServer(func(d time.Duration) time.Duration {
		if d < locker.MinTTL || d >= locker.MaxTTL {
			return d
		}
		return d + margin
	})
	run := func(t *testing.T, declared time.Duration, checks []check, report func(*testing.T, Result)) {
		onFakeClock(t, func(t *testing.T) {
			declare := func(caps *locker.Capabilities) { caps.Expiry = declared }
			h := faultyLocker{server: always(longer), promises: declare}.harness(t)
			h.TTL, h.Frugal = 2*time.Second, true
			newTestSuite(t, h).runChecks(t.Context(), checks, func(r Result) { report(t, r) })
		})
	}
	all := slices.DeleteFunc(allChecks(), func(c check) bool { return c.name == "suspend" }) // it needs a real clock
	run(t, margin, all, func(t *testing.T, r Result) {
		if r.Outcome == Failed {
			t.Error(r)
		}
	})
	run(t, 0, checksNamed(t, "release-is-idempotent"), func(t *testing.T, r Result) {
		saw(t, r, Failed, "Holding.Remaining", "Capabilities.Expiry is 0s")
	})
}

// A method that is added to the contract must join the operations, unless it changes no lease.
func TestEveryOperationIsDisturbed(t *testing.T) {
	listed := []string{"Inspect", "InspectTokens", "List", "Review", "ClaimRecord", "ReadRecord", "WriteRecord", "WriteRecordTx", "DeleteRecord"}
	for _, op := range leaseOps {
		listed = append(listed, op.name)
	}
	contract := readFile(t, "../../../locker.go") + readFile(t, "../../../optional.go")
	var methods []string
	for _, match := range regexp.MustCompile(`(?m)^\t(\w+)\(ctx context\.Context`).FindAllStringSubmatch(contract, -1) {
		methods = append(methods, match[1])
	}
	methods = append(methods, "Release by ID")
	slices.Sort(listed)
	slices.Sort(methods)
	if !slices.Equal(listed, methods) {
		t.Errorf("the contract has %q, but the operations and the reads are %q", methods, listed)
	}
}
