//go:build linux

package command

import (
	"bytes"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/quiettest"
	"golang.org/x/sys/unix"
)

// stopped waits until a process is stopped, or is not any more.
func stopped(t *testing.T, pid string, want bool) {
	t.Helper()
	eventually(t, "whether process "+pid+" is stopped", func() bool {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		return err == nil && bytes.Contains(stat, []byte(") T ")) == want
	})
}

// In a pipeline, the command gets the terminal only when it reads from it.
func TestPipeline(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key k -- sh -c 'echo come; sleep 1' | { read word; echo "wel$word"; read line </dev/tty; echo "got $line"; }` + "\n")
	x.expect("welcome")
	x.types("one\n")
	x.expect("got one")
	x.expect("ready> ")
	x.types(`echo password | "$LOCKER" run --key k -- sh -c 'echo asking; read line </dev/tty; read word; echo "$line and $word"'` + "\n")
	x.expect("asking\r\n")
	x.types("two\n")
	x.expect("two and password")
	x.expect("ready> ")
	x.types("exit 3\n")
	if code := x.code(); code != 3 {
		t.Errorf("the shell ended with %d", code)
	}
}

// Ctrl-Z stops the command even if it does not have the terminal.
func TestStoppedPipeline(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key k --ttl 30s -- sh -c 'echo $$ >` + file + `; exec sleep 100' | cat` + "\n")
	pid := exists(t, file)
	x.types("\x1a")
	stopped(t, pid, true)
	x.expect("ready> ")
	x.types("fg\n")
	stopped(t, pid, false)
	x.types("\x03")
	dead(t, pid)
	x.expect("ready> ")
}

// Ctrl-Z also stops processes that ignore SIGTSTP, and fg resumes them.
func TestNothingGoesOnWhileStopped(t *testing.T) {
	t.Parallel()
	for what, pipe := range map[string]string{"the command has the terminal": "", "it runs in a pipeline": " | cat"} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			file := filepath.Join(t.TempDir(), "pid")
			x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
			x.expect("ready> ")
			x.types(`"$LOCKER" run --key k --ttl 30s -- sh -c '(trap "" TSTP; exec sh -c "echo \$\$ >` + file + `; exec sleep 100") & cat'` + pipe + "\n")
			pid := exists(t, file)
			x.catReads()
			x.types("\x1a")
			x.expect("ready> ")
			stopped(t, pid, true)
			x.types("fg\n")
			stopped(t, pid, false)
			x.types("\x03")
			x.expect("ready> ")
			dead(t, pid) // although a script's background processes ignore Ctrl-C
		})
	}
}

// A background run that reads from the terminal stops until fg.
func TestBackground(t *testing.T) {
	t.Parallel()
	x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key k --ttl 30s -- sh -c 'read line; echo "got $line"' &` + "\n")
	x.expect("ready> ")
	eventually(t, "the shell says that it is stopped", func() bool {
		x.types("jobs\n")
		x.expect("ready> ")
		x.mu.Lock()
		defer x.mu.Unlock()
		return strings.Contains(x.shown.String(), "Stopped")
	})
	x.types("fg\n")
	time.Sleep(100 * time.Millisecond) // what is typed before goes to the command as well
	x.types("one\n")
	x.expect("got one")
	x.expect("ready> ")
}

// Ctrl-Z has no effect if no shell could resume the job.
func TestNobodyToContinue(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{program, "run", "--key", "k", "--", "cat"}, {"/bin/sh", "-c", `"$LOCKER" run --key k -- cat; :`}} {
		x := atTerminal(t, lockFolder(t), args[0], args[1:]...)
		x.types("one\n")
		x.expect("one\r\none\r\n")
		x.types("\x1a")
		x.expect("^Z")
		x.types("two\n")
		x.expect("two\r\ntwo\r\n")
		x.types("\x04")
		if code := x.code(); code != 0 {
			t.Errorf("%q: exit code %d", args, code)
		}
	}
}

// Ctrl-C also ends the calling script. Bash does that only if its child dies of SIGINT.
func TestInterruptedScript(t *testing.T) {
	t.Parallel()
	for _, shell := range []string{"sh", "bash"} {
		if _, err := exec.LookPath(shell); err != nil {
			continue
		}
		for what, after := range map[string]string{"alone": "", "pipeline": ` | (trap "" INT; cat)`, "waiting": ""} {
			t.Run(shell+" "+what, func(t *testing.T) {
				t.Parallel()
				locks := lockFolder(t)
				x := atTerminal(t, locks, "/bin/sh", "-i")
				x.expect("ready> ")
				if what == "waiting" {
					file := filepath.Join(t.TempDir(), "begun")
					holder := start(t, locks, "run", "--key", "job", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file)
					exists(t, file)
					defer holder.ends(exitSignal+15, "")
					defer signalTo(t, holder.Process.Pid, unix.SIGTERM)
				}
				x.types(shell + ` -c '"$LOCKER" run --key job -- sh -c "echo be; exec sleep 100"; echo went on'` + after + "\n")
				if what == "waiting" {
					eventually(t, "it waits", func() bool {
						return strings.Contains(run(t, locks, "show", "--json", "job").out.String(), `"waiters": 1`)
					})
				} else {
					x.expect("be\r\n")
				}
				x.types("\x03")
				x.expect("ready> ")
				if what != "pipeline" { // whose code is cat's
					x.types("echo code $?\n")
					x.expect("code 130")
				}
				x.mu.Lock()
				defer x.mu.Unlock()
				if strings.Contains(x.shown.String(), "\nwent on") {
					t.Errorf("the script went on: %q", x.shown.String())
				}
				if files := left(t, locks); what != "waiting" && len(files) > 0 {
					t.Errorf("left behind: %q", files)
				}
			})
		}
	}
}

// An orphaned background command that reads from the terminal is terminated.
func TestNobodyToGiveTheTerminal(t *testing.T) {
	t.Parallel()
	for what, stubborn := range map[string]string{"obedient": "", "stubborn": `trap "" HUP; `} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			folder, locks := t.TempDir(), lockFolder(t)
			script := filepath.Join(folder, "script")
			if err := os.WriteFile(script, []byte(stubborn+`echo $$ >"$1/begun"; while ! test -e "$1/go"; do sleep 0.02; done; while :; do read line </dev/tty; done`), 0o600); err != nil {
				t.Fatal(err)
			}
			x := atTerminal(t, locks, "/bin/sh", "-i")
			x.expect("ready> ")
			x.types(`sh -c '"$LOCKER" run --key k -- sh ` + script + ` ` + folder + ` 2>` + folder + `/said &'` + "\n")
			x.expect("ready> ")
			pid := exists(t, filepath.Join(folder, "begun"))
			if err := os.WriteFile(filepath.Join(folder, "go"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			dead(t, pid)
			if said := exists(t, filepath.Join(folder, "said")); strings.Count(said, "needs the terminal") != 1 {
				t.Errorf("it said %q", said)
			}
			eventually(t, "the lock is free", func() bool { return len(left(t, locks)) == 0 })
		})
	}
}

// For a user without a home directory, the error names the directory and a remedy.
func TestNoHome(t *testing.T) {
	t.Parallel()
	s := prepare(t, "", "run", "--key", "k", "--", "true")
	s.Env = append(s.Env, "LOCKER_URL=file:", "USER=service", "HOME=/no-such-home")
	s.Dir = "/"
	s.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: 50001, Gid: 54321}}
	if err := s.Start(); err != nil {
		t.Skipf("another user's process needs root: %v", err)
	}
	_ = s.Wait()
	if said := s.err.String(); codeOf(s.Cmd) != 64 || !strings.Contains(said, "/no-such-home/.local/state/locker cannot be created") || !strings.Contains(said, "use another directory") {
		t.Errorf("exit code %d, %q", codeOf(s.Cmd), said)
	}
}

// locker warns about a process that it cannot signal, and waits for it before --on-lost.
func TestAnotherUsersRights(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	t.Run("leader", func(t *testing.T) {
		needsLinuxSupervisor(t)
		testAnotherUsersRights(t, `exec "$@"`, "(sleep) runs as another user")
	})
	t.Run("step", func(t *testing.T) { testAnotherUsersRights(t, `"$@"; :`, "runs as another user") })
}

// testAnotherUsersRights runs a script whose arguments start the other user's process.
func testAnotherUsersRights(t *testing.T, script, warning string) {
	locks, file := lockFolder(t), filepath.Join(t.TempDir(), "pid")
	if err := os.Chown(locks, 50001, 50001); err != nil {
		t.Skipf("another user's process needs root: %v", err)
	}
	s := prepare(t, locks, "run", "--key", "job", "--grace", "100ms", "--on-lost", "echo undone", "--",
		"sh", "-c", script, "sh", "setpriv", "--reuid=0", "sh", "-c", `echo $$ >"$0"; exec sleep 100`, file)
	s.Dir = "/"
	s.SysProcAttr = &syscall.SysProcAttr{ // like a user who may use sudo
		Credential: &syscall.Credential{Uid: 50001, Gid: 50001}, AmbientCaps: []uintptr{unix.CAP_SETUID},
	}
	var live quiettest.Log // unlike s.err, it can be read while locker runs
	s.Stderr = io.MultiWriter(&s.err, &live)
	s.begin()
	pid, err := strconv.Atoi(exists(t, file))
	if err != nil {
		t.Fatal(err)
	}
	run(t, locks, "break", "--force", "--yes", "job").ends(0, "revoked")
	eventually(t, "it warns", func() bool { return strings.Contains(live.String(), warning) })
	select {
	case <-s.done:
		t.Errorf("it did not wait for the command, and said %q", s.err.String())
	case <-time.After(time.Second):
	}
	signalTo(t, pid, unix.SIGKILL)
	s.ends(76, "undone")
	if said := s.err.String(); strings.Count(said, warning) != 1 || !strings.Contains(said, "env_keep += LOCKER_URL") {
		t.Errorf("it said %q", said)
	}
}

func TestHarmlessSignalsWhileWaiting(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "begun")
	holder := start(t, locks, "run", "--key", "job", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file)
	exists(t, file)
	waiter := start(t, locks, "run", "--key", "job", "--", "echo", "my turn")
	eventually(t, "it waits", func() bool {
		return strings.Contains(run(t, locks, "show", "--json", "job").out.String(), `"waiters": 1`)
	})
	for _, s := range []syscall.Signal{unix.SIGWINCH, unix.SIGPIPE, unix.SIGCONT} {
		signalTo(t, waiter.Process.Pid, s)
	}
	time.Sleep(50 * time.Millisecond)
	signalTo(t, holder.Process.Pid, syscall.SIGTERM)
	waiter.ends(0, "my turn")
}

// SIGTSTP stops locker and the command, and SIGCONT resumes both.
func TestStoppedByHand(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	s := prepare(t, lockFolder(t), "run", "--key", "k", "--ttl", "30s", "--", "sh", "-c", `echo $$ >"$0"; exec sleep 100`, file)
	s.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // as a shell starts it
	s.begin()
	pid, own := exists(t, file), strconv.Itoa(s.Process.Pid)
	signalTo(t, s.Process.Pid, unix.SIGTSTP)
	stopped(t, pid, true)
	stopped(t, own, true)
	signalTo(t, s.Process.Pid, unix.SIGCONT)
	stopped(t, pid, false)
	signalTo(t, s.Process.Pid, unix.SIGTERM)
	s.ends(exitSignal+15, "")
}

// As a container's first process, locker reaps orphans.
func TestOrphans(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	s := asFirst(t, `for pid in $(sleep 0.1 >&2 & echo $!; sleep 0.1 >&2 & echo $!); do
		while [ -e /proc/$pid ]; do sleep 0.02; done
	done; grep -l "^State:.*Z" /proc/[0-9]*/status | wc -l; echo $$ >"$0/done"`, t.TempDir())
	s.ends(0, "0\n")
}

// A container's first process cannot kill itself, so it exits with 128 plus the signal.
func TestFirstDies(t *testing.T) {
	t.Parallel()
	asFirst(t, `kill -TERM 1; exec sleep 100`).ends(128+15, "") // a process that is being forked can miss the signal
}

// asFirst runs a script under locker run, as the first process of a container.
func asFirst(t *testing.T, script string, args ...string) *started {
	t.Helper()
	s := prepare(t, lockFolder(t), append([]string{
		"--user", "--map-root-user", "--pid", "--fork", "--mount-proc", program, "run", "--key", "k", "--", "sh", "-c", script,
	}, args...)...)
	path, err := exec.LookPath("unshare")
	if err != nil {
		t.Skip("there is no unshare to make a container with")
	}
	s.Path, s.Args[0] = path, path
	s.begin()
	if s.code(); strings.Contains(s.err.String(), "unshare") {
		t.Skipf("no container can be made here: %s", s.err.String())
	}
	return s
}

// A command that got SIGTERM for failing renewals is killed even if renewals recover.
func TestRenewedAfterAll(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl, grace = 3 * time.Second, 1500 * time.Millisecond // the test must thaw within the grace period
	locks, work := lockFolder(t), t.TempDir()
	begun, asked := filepath.Join(work, "begun"), filepath.Join(work, "asked")
	s := start(t, locks, "run", "--key", "job", "--ttl", ttl.String(), "--grace", grace.String(), "--", "sh", "-c",
		`trap 'echo 1 >"$1"' TERM; echo $$ >"$0"; while :; do sleep 0.02; done`, begun, asked)
	pid := exists(t, begun)
	thaw := freeze(t, locks)
	exists(t, asked)
	thaw()
	began := time.Now()
	dead(t, pid)
	if took := time.Since(began); took > grace+10*time.Second {
		t.Errorf("it went on for %v, with a grace of %v", took, grace)
	}
	s.ends(76, "was lost: expiring: not renewed for")
}

// A shell's workers keep the lock and the grace period while they clean up after its death.
func TestWorkerOfAShell(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const job = `echo $$ >"$0/shell"; sh -c 'trap "sleep 1; echo 1 >\"$0/done\"; exit" TERM; echo 1 >"$0/begun"; while :; do sleep 0.02; done' "$0"; :`
	polite := `trap "exit 0" TERM; (` + job + `) & wait` // the shell ends at once, too, but as if nobody had told it to
	for what, end := range map[string]struct {
		by   func(t *testing.T, work string, s *started)
		code int
	}{
		"told to end, with a trap": {func(t *testing.T, _ string, s *started) { signalTo(t, s.Process.Pid, unix.SIGTERM) }, 0},
		"told to end":              {func(t *testing.T, _ string, s *started) { signalTo(t, s.Process.Pid, unix.SIGTERM) }, exitSignal + 15},
		"taken away": {func(t *testing.T, work string, _ *started) {
			run(t, filepath.Join(work, "locks"), "break", "--force", "--yes", "job").ends(0, "revoked")
		}, exitLost},
		"shell killed": {func(t *testing.T, work string, _ *started) {
			pid, err := strconv.Atoi(exists(t, filepath.Join(work, "shell")))
			if err != nil {
				t.Fatal(err)
			}
			signalTo(t, pid, unix.SIGKILL)
		}, exitSignal + 9},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			work := t.TempDir()
			locks := filepath.Join(work, "locks")
			if err := os.Mkdir(locks, 0o700); err != nil {
				t.Fatal(err)
			}
			script := job
			if strings.HasSuffix(what, "trap") {
				script = polite
			}
			s := start(t, locks, "run", "--key", "job", "--ttl", "30s", "--grace", "10s", "--", "sh", "-c", script, work)
			exists(t, filepath.Join(work, "begun"))
			end.by(t, work, s)
			done := filepath.Join(work, "done")
			if what != "taken away" {
				next := run(t, locks, "run", "--key", "job", "--no-wait", "--", "test", "-e", done)
				if code := next.code(); code != exitHeld && code != 0 {
					t.Errorf("another was started while the job had still to do")
				}
			}
			s.ends(end.code, "")
			if _, err := os.Stat(done); err != nil {
				t.Errorf("the job was not let end: %v", err)
			}
		})
	}
}

// If renewals recover after the job was stopped, the lock is held until --on-lost ends.
func TestNobodyBeforeTheUndo(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl, grace = 6 * time.Second, 4 * time.Second // the test must thaw within the grace period
	locks, work := lockFolder(t), t.TempDir()
	begun, undoing, undone := filepath.Join(work, "begun"), filepath.Join(work, "undoing"), filepath.Join(work, "undone")
	undo := "echo $LOCKER_REASON >" + undoing + "; sleep 1; echo 1 >" + undone
	s := start(t, locks, "run", "--key", "job", "--ttl", ttl.String(), "--grace", grace.String(), "--on-lost", undo, "--",
		"sh", "-c", `trap 'echo 1 >"$0.stopping"; exit' TERM; sleep 100 & echo 1 >"$0"; wait`, begun)
	exists(t, begun)
	thaw := freeze(t, locks)
	exists(t, begun+".stopping") // the undo begins only after several more scans of /proc
	thaw()
	run(t, locks, "run", "--key", "job", "--", "test", "-e", undone).ends(0, "")
	if reason := exists(t, undoing); reason != "expiring" {
		t.Errorf("the reason is %q", reason)
	}
	s.ends(exitLost, "")
}
