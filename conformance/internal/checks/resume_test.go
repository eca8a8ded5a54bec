package checks

import (
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

var plantedVaultBugs = []struct {
	bug   vaultBug
	check string
	class Class
	want  string
}{
	{expiryDiesAtRefusal, "resumes-after-refusal", Liveness, "has the server's expiry stopped"},
	{expiryDiesInPause, "resumes-after-pause", Liveness, "has the server's expiry stopped"},
	{expiryCountsUptime, "resumes-after-crash", Liveness, "is its stored time wrong"},
	{expiryCountsUptime, "resumes-after-stop", Liveness, "is its stored time wrong"},
	{expiryCountsUptime, "resumes-after-restart", Liveness, "is its stored time wrong"},
	{restoresNoTimers, "resumes-after-crash", Liveness, "the abandoned lease on"},
	{restoresNoLeases, "resumes-after-stop", Exclusion, "while its lease was valid"},
	{newLeasesStay, "resumes-after-crash", Liveness, "the new lease on"},
	{newLeasesStay, "restart-without-data", Liveness, "the new lease on"},
	{renewalsStop, "resumes-after-restart", Exclusion, "new and renewed lease"},
	{expiryWakesNobody, "resumes-after-crash", Liveness, "a waiter does not get a key"},
	{triesThreeTimes, "resumes-after-stop", Liveness, "made calls meanwhile fails at Acquire: does it stop reconnecting"},
	{givesUpWhileIdle, "resumes-after-stop", Liveness, "does it stop reconnecting"},
	{leaksPool, "resumes-after-refusal", Liveness, "made calls meanwhile fails at Acquire"},
	{losesScript, "resumes-after-crash", Liveness, "fails at Extend"},
	{subscribesOnce, "resumes-after-crash", Liveness, "is the waiter notified again"},
	{forgetsWaiter, "resumes-after-crash", Liveness, "a wait from before"},
	{sweepsReleased, "retaken-keys", Exclusion, "without checking it again"},
	{sweepsExpired, "retaken-keys", Exclusion, "without checking it again"},
	{blockedIsLoss, "server-refuses-writes", Hygiene, "Extend of a held lease returned"},
	{blockedIsDone, "server-refuses-writes", Exclusion, "two holders"},
}

// runOnVault runs a check on a fake clock. Change, if not nil, adapts the suite first.
func runOnVault(t *testing.T, v *vault, check string, change func(*suite)) (r Result) {
	t.Helper()
	faketime.Test(t, func(t *testing.T) {
		s := newTestSuite(t, startVault(t, v))
		if change != nil {
			change(s)
		}
		s.runChecks(t.Context(), checksNamed(t, check), func(got Result) { r = got })
	})
	return r
}

func TestVaultBugsAreCaught(t *testing.T) {
	servertest.Long(t)
	for _, p := range plantedVaultBugs {
		t.Run(p.check+"/"+string(p.bug), func(t *testing.T) {
			v := &vault{bug: p.bug, retention: 3 * time.Second}
			if p.check == "server-refuses-writes" {
				v.blocks = time.Second / 2
			}
			r := runOnVault(t, v, p.check, nil)
			saw(t, r, Failed, "["+p.class.String()+"]", p.want)
			t.Log(r)
		})
	}
}

// A repeat could pass, because its restart repairs the server or shortens its uptime.
func TestNoStallExplainsAServiceThatStaysDown(t *testing.T) {
	for bug, check := range map[vaultBug]string{
		expiryDiesAtRefusal: "resumes-after-refusal",
		expiryCountsUptime:  "resumes-after-crash",
		triesThreeTimes:     "resumes-after-stop",
	} {
		r := runOnVault(t, &vault{bug: bug}, check, func(s *suite) {
			s.late = func(time.Time) time.Duration { return time.Second }
		})
		if saw(t, r, Failed); r.Retries > 0 {
			t.Errorf("%s: the check was repeated: %v", bug, r)
		}
	}
}

func TestCorrectVaultsResume(t *testing.T) {
	for _, variant := range []vaultBug{correctVault, restartsEmpty, countsTTLsAnew, backsOff, startsSlowly} {
		for _, f := range serverFailures {
			t.Run(string(variant)+"/"+f.check, func(t *testing.T) {
				saw(t, runOnVault(t, &vault{bug: variant}, f.check, nil), Passed)
			})
		}
	}
}

func TestServerIsNotKilledWithoutStart(t *testing.T) {
	v := new(vault)
	r := runOnVault(t, v, "resumes-after-stop", func(s *suite) { s.Server.Start = nil })
	if saw(t, r, Skipped, "needs Harness.Server.Kill and Server.Start"); v.down {
		t.Error("the server was left down")
	}
}

func TestBlindCleanUpIsCaughtAtAnyAge(t *testing.T) {
	servertest.Long(t)
	for retention, soak := range map[time.Duration]time.Duration{
		time.Second: 0, 6500 * time.Millisecond: 0, 12 * time.Second: 0, 25 * time.Second: 30 * time.Second,
	} {
		for bug, want := range map[vaultBug]Outcome{correctVault: Passed, sweepsReleased: Failed} {
			t.Run(fmt.Sprint(retention, "/", bug), func(t *testing.T) {
				r := runOnVault(t, &vault{bug: bug, retention: retention}, "retaken-keys", func(s *suite) { s.Soak = soak })
				if saw(t, r, want); r.Took > max(defaultTTL, soak)+retakeHold/10 {
					t.Errorf("the check took %v, which is longer than long-leases", r.Took)
				}
			})
		}
	}
}

func TestServerThatBlocksBeforeItRefuses(t *testing.T) {
	for _, c := range []struct {
		bug    vaultBug
		blocks time.Duration
		want   Outcome
		text   string
	}{
		{correctVault, time.Second, Passed, ""},
		{blockedIsLoss, time.Second, Failed, "Extend of a held lease returned"},
		{blockedIsLoss, time.Minute, Skipped, "too slow to get the refusal"},
	} {
		saw(t, runOnVault(t, &vault{bug: c.bug, blocks: c.blocks}, "server-refuses-writes", nil), c.want, c.text)
	}
}

func TestServerThatRefusesNothingIsNotAPass(t *testing.T) {
	r := runOnVault(t, new(vault), "server-refuses-writes", func(s *suite) { s.Server.RefuseWrites = s.Server.AcceptWrites })
	saw(t, r, Skipped, "no call failed")
}
