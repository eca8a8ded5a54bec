package checks

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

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
