//go:build linux

package command

import (
	"os"
	"path/filepath"
	"testing"
)

func TestMinHoldShorterThanTTLEndsOnTime(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	run(t, locks, "run", "--key", "k", "--ttl", "1h", "--min-hold", "300ms", "true").ends(0, "")
	run(t, locks, "run", "--key", "k", "-n", "true").ends(0, "")
}

func TestJobThatCannotStartKeepsNoHold(t *testing.T) {
	t.Parallel()
	locks, script := lockFolder(t), filepath.Join(t.TempDir(), "job")
	if err := os.WriteFile(script, []byte("no interpreter line\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	run(t, locks, "run", "--key", "k", "--min-hold", "1h", script).ends(exitCannotRun, "job")
	run(t, locks, "run", "--key", "k", "-n", "true").ends(0, "")
}
