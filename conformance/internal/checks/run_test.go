package checks

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestUnexercisedCheckIsLogged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "repeats")
	t.Setenv(repeatsVar, path)
	runChecksAsTests(t, newTestSuite(t, memory()), []check{
		{name: "inapplicable", run: func(t *trial) { t.Skipf("the backend has no connections") }},
		{name: "idle", run: func(t *trial) { t.Skipf("not exercised: no renewal was due") }},
		{name: "blind", run: func(t *trial) { t.looked("look", false) }},
	})
	got := slices.Sorted(strings.Lines(readFile(t, path)))
	want := []string{
		"memory: blind skipped: not exercised in full: the machine or the server was too slow to look\n",
		"memory: idle skipped: not exercised: no renewal was due\n",
	}
	if !slices.Equal(got, want) {
		t.Errorf("the log has %q, want %q", got, want)
	}
}

func TestRepeatedCheckIsLogged(t *testing.T) {
	path := filepath.Join(t.TempDir(), "repeats")
	t.Setenv(repeatsVar, path)
	s := newTestSuite(t, memory())
	s.late = func(time.Time) time.Duration { return time.Minute }
	attempts := 0
	runChecksAsTests(t, s, []check{
		{name: "steady", run: func(*trial) {}},
		{name: "flaky", run: func(t *trial) {
			if attempts++; attempts == 1 {
				t.Errorf(Liveness, "too late")
			}
		}},
	})
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	log := string(data)
	if !strings.Contains(log, "flaky") || !strings.Contains(log, "too late") || strings.Contains(log, "steady") {
		t.Errorf("want only the repeated check and its failure, got:\n%s", log)
	}
}
