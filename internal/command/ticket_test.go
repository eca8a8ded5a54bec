//go:build linux

package command

import (
	"fmt"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func testTicket(b backend) {
	acquired := b.start("acquire", "--key", b.key, "--hold", "1h")
	if b.scheme == "postgres" {
		acquired.ends(exitUsage, "no tickets")
		return
	}
	acquired.ends(0, "locker1:")
	ticket := strings.TrimSpace(acquired.out.String())
	b.start("acquire", "--key", b.key, "--hold", "1h", "-n").ends(exitHeld, "is held by")
	for _, code := range []int{3, 0} {
		b.start("run", "--ticket", ticket, "-c", fmt.Sprint("echo $LOCKER_KEY $LOCKER_TOKEN; exit ", code)).
			ends(code, fmt.Sprintln(b.key, locker.Ticket(ticket).Token()))
		b.start("run", "--key", b.key, "-n", "true").ends(exitHeld, "is held by")
	}
	b.start("release", ticket).ends(0, "")
	defer b.hold().stop()
	b.start("release", ticket).ends(exitLost, "has been released")
	b.start("run", "--ticket", ticket, "true").ends(exitLost, "true was not started")
	b.start("show", b.key).ends(0, "HOLDER")
}

// testReleaseDuringStep releases a ticket while its step runs, and takes long to stop.
func testReleaseDuringStep(b backend) {
	servertest.Long(b.T)
	acquired := b.start("acquire", "--key", b.key, "--hold", "1h")
	if b.scheme == "postgres" {
		acquired.ends(exitUsage, "no tickets")
		return
	}
	acquired.ends(0, "locker1:")
	ticket := strings.TrimSpace(acquired.out.String())
	files := newRecorded(b.T)
	busy := filepath.Join(files.dir, "busy")
	script := `trap 'sleep 3; rm "$0"; exit' TERM; echo yes >"$0"; while :; do sleep 0.1; done`
	step := b.start("run", "--ticket", ticket, "--", "sh", "-c", script, busy)
	files.await("busy")
	next := b.start("run", "--key", b.key, "--", "test", "!", "-e", busy)
	b.start("release", ticket).ends(0, "")
	step.ends(exitLost, "was lost")
	next.ends(0, "")
}

func TestStoppedStepFreesTheKeyBeforeItsTTL(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key k --hold 1h >ticket", 0, "")
	step := j.start(`locker run --ticket $(cat ticket) --ttl 1h -c 'echo yes >busy; exec sleep 60'`)
	j.await("busy")
	j.prints("locker release $(cat ticket) && locker run --key k -n true", 0, "")
	step.ends(exitLost, "was lost")
}

func TestUnreadTicketFreesTheKey(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints(`mkfifo closed; { read _ <closed; locker acquire --key k --hold 1h 2>&1; } | { exec <&-; echo >closed; }`, 0, "")
	j.prints("locker run --key k -n true", 0, "")
}

func TestLabelSurvivesAStep(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key k --hold 1h --holder 'pipeline 7' >ticket", 0, "")
	j.start("locker run --ticket $(cat ticket) --holder 'step 2' -- locker show k").ends(0, "step 2")
	j.start("locker show k").ends(0, "pipeline 7")
}

// pipeline returns the steps of the manual's pipeline, and a directory with their programs.
func pipeline(t *testing.T) (j recorded, steps []string) {
	t.Helper()
	j = newRecorded(t)
	j.write("migrate", "#!/bin/sh\n[ -z \"$HANG\" ] || { echo $$ >pid; exec sleep 20; }; echo migrated")
	j.write("roll-out", "#!/bin/sh\necho rolled out")
	steps = strings.Split(recipe(t, "operating.md", "Pipelines"), "\n\n")
	if len(steps) != 3 {
		t.Fatalf("the recipe has %d steps, want 3", len(steps))
	}
	return j, steps
}

func TestPipelineRecipe(t *testing.T) {
	t.Parallel()
	j, steps := pipeline(t)
	j.prints(steps[0], 0, "")
	j.prints(steps[1], 0, "migrated\nrolled out\n")
	j.start("locker run --key deploy -n true").ends(exitHeld, "is held")
	j.prints(steps[2], 0, "")
	j.prints("locker run --key deploy -n true", 0, "")
}

func TestPipelineStepIsKilled(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	j, steps := pipeline(t)
	j.prints(steps[0], 0, "")
	killed := j.start("export HANG=1\n" + strings.Replace(steps[1], "locker run", "exec locker run --ttl 6s "+noGrace, 1))
	j.await("pid")
	j.start(steps[1]).ends(exitHeld, "was not started")
	signalTo(t, killed.Process.Pid, syscall.SIGKILL)
	j.start(strings.Replace(steps[1], "locker run", "locker run --wait 25s", 1)).ends(exitLost, "was not started")
	j.start(steps[2]).ends(exitLost, "has expired")
}

func TestTicketInput(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key 'a b:c' --hold 1m >ticket", 0, "")
	const with = `export LOCKER_TICKET=$(cat ticket); `
	j.prints(with+`locker run -c 'echo "$LOCKER_KEY [$LOCKER_TICKET]"'`, 0, "a b:c []\n")
	j.prints(with+`locker run --key other printenv LOCKER_KEY`, 0, "other\n")
	j.prints(with+`locker run --record locker checkpoint 1`, 0, "")
	j.start(with+`locker release --url file://$PWD/elsewhere`).ends(exitLost, "another server")
	for script, want := range map[string]string{
		`LOCKER_TICKET= locker run true`:                  "did locker acquire fail",
		`locker run --ticket $(cut -c 1-40 ticket) true`:  "malformed",
		`locker run --ticket $(cat ticket) --key b true`:  "not for --key",
		`locker run --ticket $(cat ticket) --shared true`: "cannot be combined",
		`locker release`:                                "expected one ticket",
		`locker release ''`:                             "malformed",
		`locker acquire --key k`:                        "--hold",
		`locker acquire --hold 1h k`:                    "--key",
		`locker acquire --key k --hold 1h -n --wait 1s`: "only one",
	} {
		j.start(script).ends(exitUsage, want)
	}
	j.prints(with+`locker release`, 0, "")
}
