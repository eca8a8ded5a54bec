//go:build linux

package command

import (
	"strings"
	"testing"
)

// nestedLimit ends a test's outer run if the inner one hangs.
const nestedLimit = "--max-hold=10s"

func testNested(b backend) {
	b.start("run", "--key", b.key, nestedLimit, "--", program, "run", "--url", b.url, "--key", b.key, "true").
		ends(exitUsage, "the wait would never end")
}

func TestNestedRun(t *testing.T) {
	t.Parallel()
	for script, want := range map[string]int{
		"--key 'a b' -- locker run --key 'a b' true":                              exitUsage,
		"--key k -- locker run --key b -- locker run --key k true":                exitUsage,
		"--key a --extra-key k -- locker run --key k true":                        exitUsage,
		"--key k -- locker run --key a --extra-key k true":                        exitUsage,
		"--key k -- locker run --key k --shared true":                             exitUsage,
		"--key k --shared -- locker run --key k true":                             exitUsage,
		"--key k -- locker acquire --key k --hold 1h":                             exitUsage,
		"--ticket $(locker acquire --key k --hold 1h) -- locker run --key k true": exitUsage,

		"--key k -- locker run --key k --no-wait true":    exitHeld,
		"--key k -- locker run --key k --wait 100ms true": exitHeld,

		"--key k -- locker run --key b true":                          exitOK,
		"--key k -- locker run --key k --url file://`pwd`/other true": exitOK,
		"--key k --shared -- locker run --key k --shared true":        exitOK,
		"--key k --permits 2 -- locker run --key k --permits 2 true":  exitOK,
	} {
		t.Run(script, func(t *testing.T) {
			t.Parallel()
			newRecorded(t).start("locker run "+nestedLimit+" "+script).ends(want, "")
		})
	}
}

// With --wait alone, the successor would stay in its caller's process group, and so wait for itself.
func TestAdviceQueuesASuccessor(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.start("locker run --key k -- locker run --key k true").ends(exitUsage, "start it with setsid and add --wait 1h")
	j.start("locker run --key k "+nestedLimit+" -c 'setsid locker run --key k --wait 1h echo ran &' | cat").ends(0, "ran")
}

// A backend names only one of the readers.
func TestNestedRunAmongReaders(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	defer hold(t, j.locks, "--key", "k", "--shared").stop()
	j.start("locker run --key k --shared "+nestedLimit+" -- locker run --key k true").ends(exitUsage, "would never end")
}

// A daemon keeps the environment of the run that started it, and may wait for a later holder.
func TestRunWaitsOnceItsCallerHasEnded(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker run --key k -c 'export -p >environment'", 0, "")
	holder := hold(t, j.locks, "--key", "k")
	waiter := j.start(". ./environment; locker run --key k echo ran")
	eventually(t, "it waits", func() bool {
		return strings.Contains(run(t, j.locks, "show", "--json", "k").output(), `"waiters": 1`)
	})
	holder.stop()
	waiter.ends(0, "ran")
}
