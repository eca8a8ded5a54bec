package storetest

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

func TestCorrectStore(t *testing.T) {
	t.Parallel()
	Run(t, newHarness(t, ""))
}

func TestCorrectStoreWithCoarseClock(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	Run(t, newHarness(t, coarseButCorrect))
}

// bugs lists, for each check, the planted bugs that it must catch.
var bugs = map[string][]string{
	"missing-key":           {"a missing key has no time"},
	"fresh-reads":           {"reads are cached", "Put returns no version"},
	"compare":               {"a create overwrites", "an update creates", "an update ignores the version"},
	"atomic":                {"Put reads and then writes"},
	"records":               {"labels end at NUL", "tokens have 14 digits", "the TTL is rounded down"},
	"keys":                  {"keys ignore case", "slashes are escaped but percent signs are not", "keys are truncated"},
	"versions":              {"the version is a hash of the record"},
	"no-expiry":             {"records expire"},
	"clock-resolution":      {"the clock counts seconds", "the clock counts hundredths", "Written is in seconds"},
	"coarse-clock":          {"Written is too early", "the coarse clock stands still"},
	"clock-source":          {"the clock is the client's, before the request", "the clock is the client's, after the reply", "Written is the client's"},
	"failed-read":           {"a failed read is a missing record"},
	"failed-write":          {"Put is repeated", "a failed Put is a success"},
	"cancellation":          {"only deadlines are honored", "connecting ignores the context"},
	"watch":                 {"Watch does not wait", "Watch reports only later changes"},
	"stream":                {"Stream reports only later writes", "Stream ends after one write"},
	"list":                  {"List ignores the cursor", "List stops after one page"},
	"renew":                 {"Renew ignores the ID", "Renew ignores the token", "Renew ignores the TTL", "Renew revives a record", "Renew reports every record", "Renew moves the time back", "Renew accepts any TTL of the batch"},
	"expired":               {"Expired ignores the TTL", "Expired ignores the age"},
	"delete":                {"Delete ignores the version"},
	"prune":                 {"Prune ignores the version", "Prune does nothing"},
	"floor":                 {"Get omits the floor", "a create ignores the floor", "the floor can fall", "the floor is raised last", "the floor applies to updates"},
	"versions-after-delete": {"the version counts the key's writes"},
	"crash":                 {"writes are not durable"},
	"versions-after-wipe":   {"the version counts the store's writes"},
}

func TestPlantedBugs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var runs sync.WaitGroup // most of them wait, so they need not be limited by -parallel
	for _, c := range checks {
		if len(bugs[c.name]) == 0 {
			t.Errorf("check %s has no planted bug", c.name)
		}
		for _, bug := range bugs[c.name] {
			h := newHarness(t, bug)
			runs.Go(func() {
				err := c.run(t.Context(), h)
				if err == nil || !strings.Contains(err.Error(), c.rule) {
					t.Errorf("%s: check %s returned %v, want its rule", bug, c.name, err)
				}
			})
		}
	}
	runs.Wait()
	for name := range bugs {
		if !slices.ContainsFunc(checks, func(c check) bool { return c.name == name }) {
			t.Errorf("there is no check %s", name)
		}
	}
}
