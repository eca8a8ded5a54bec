//go:build linux

package command

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"golang.org/x/sys/unix"
)

// pty is a pseudo-terminal at which a command runs, and what it shows.
type pty struct {
	t      *testing.T
	master *os.File
	cmd    *exec.Cmd
	done   chan struct{}

	mu    sync.Mutex
	shown bytes.Buffer
	seen  int // of shown, by expect
}

// atTerminal starts a program at a terminal of its own.
func atTerminal(t *testing.T, locks, path string, args ...string) *pty {
	t.Helper()
	master, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("there are no pseudo-terminals: %v", err)
	}
	raw, err := master.SyscallConn() // not Fd, after which a Read would outlast Close
	if err != nil {
		t.Fatal(err)
	}
	var n int
	var failure error
	err = raw.Control(func(fd uintptr) {
		if failure = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); failure == nil {
			n, failure = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
		}
	})
	if err := errors.Join(err, failure); err != nil {
		t.Fatal(err)
	}
	slave, err := os.OpenFile(fmt.Sprintf("/dev/pts/%d", n), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer slave.Close()
	x := &pty{t: t, master: master, done: make(chan struct{})}
	x.cmd = exec.CommandContext(t.Context(), path, args...)
	x.cmd.Env = append(os.Environ(), "LOCKER_URL=file://"+locks, "LOCKER="+program, "TERM=xterm", "NO_COLOR=", "PS1=ready> ", "ENV=")
	x.cmd.Stdin, x.cmd.Stdout, x.cmd.Stderr = slave, slave, slave
	x.cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	if err := x.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	read := make(chan struct{})
	go func() {
		defer close(read)
		buffer := make([]byte, 4096)
		for {
			n, err := master.Read(buffer)
			x.mu.Lock()
			x.shown.Write(buffer[:n])
			x.mu.Unlock()
			if err != nil {
				return
			}
		}
	}()
	go func() {
		defer close(x.done)
		_ = x.cmd.Wait()
	}()
	t.Cleanup(func() {
		_ = x.cmd.Process.Kill()
		<-x.done
		_ = master.Close()
		<-read
	})
	return x
}

// types types something.
func (x *pty) types(text string) {
	x.t.Helper()
	if _, err := x.master.WriteString(text); err != nil {
		x.t.Fatal(err)
	}
}

// expect waits until the terminal shows something after what was expected before.
func (x *pty) expect(text string) {
	x.t.Helper()
	for over := time.Now().Add(20 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		x.mu.Lock()
		shown := x.shown.String()
		if i := strings.Index(shown[x.seen:], text); i >= 0 {
			x.seen += i + len(text)
			x.mu.Unlock()
			return
		}
		x.mu.Unlock()
		if time.Now().After(over) {
			x.t.Fatalf("the terminal does not show %q but %q", text, shown)
		}
	}
}

// catReads returns when cat, which a shell has started, reads from the terminal. A shell that is about to start it cannot be stopped.
func (x *pty) catReads() {
	x.t.Helper()
	x.types("meow\n") // which is in no command line
	x.expect("meow\r\nmeow\r\n")
}

func (x *pty) code() int {
	<-x.done
	return codeOf(x.cmd)
}

// The command can read from the terminal and gets Ctrl-C.
func TestTerminal(t *testing.T) {
	t.Parallel()
	x := atTerminal(t, lockFolder(t), program, "run", "--key", "k", "--", "sh", "-c",
		`test -t 0 && test -t 1 && echo terminal; read line; echo "got $line"; trap "echo interrupted; exit 9" INT; echo go; while :; do sleep 0.02; done`)
	x.expect("terminal")
	x.types("a line\n")
	x.expect("got a line")
	x.expect("go")
	x.types("\x03")
	x.expect("interrupted")
	if code := x.code(); code != 9 {
		t.Errorf("exit code %d, want 9", code)
	}
}

// A script's background worker ignores Ctrl-C, and locker does not get it.
func TestTrappedCtrlC(t *testing.T) {
	t.Parallel()
	for code, want := range map[int]int{130: 130, 1: 1, 0: 130} {
		t.Run(strconv.Itoa(code), func(t *testing.T) {
			t.Parallel()
			worker := step{T: t, path: filepath.Join(t.TempDir(), "worker")}
			script := fmt.Sprintf(`trap 'exit %d' INT; sh -c 'trap "" HUP; echo $$ >"$0"; exec sleep 60' "$0" & wait`, code)
			x := atTerminal(t, lockFolder(t), program, "run", "--key", "k", "--grace", "1s", "--", "sh", "-c", script, worker.path)
			worker.pid = exists(t, worker.path)
			defer worker.kill()
			x.types("\x03")
			if code != 130 { // locker takes that for a normal exit, and waits for the worker
				x.expect("setsid")
				x.types("\x03")
			}
			eventually(t, "the worker has ended", func() bool { return !worker.runs() })
			if got := x.code(); got != want {
				t.Errorf("exit code %d, want %d", got, want)
			}
		})
	}
}

func TestCode130WithoutATerminal(t *testing.T) {
	t.Parallel()
	s, worker := startStep(t, lockFolder(t), `setsid sh "$0" & until [ -s "$0.pid" ]; do sleep 0.01; done; exit 130`, "exit")
	defer worker.kill()
	if s.ends(130, ""); !worker.runs() {
		t.Error("the worker was stopped, although nobody could have typed Ctrl-C")
	}
}

// The terminal returns to the shell after Ctrl-Z and after the command exits.
func TestJobControl(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "pid")
	x := atTerminal(t, locks, "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key job --ttl 30s -- sh -c 'echo $$ >` + file + `; cat'` + "\n")
	pid := exists(t, file)
	x.types("one\n")
	x.expect("one\r\none\r\n")
	x.types("\x1a")
	x.expect("ready> ")
	x.types("echo the shell is $((40+2))\n")
	x.expect("the shell is 42")
	x.types("fg\n")
	eventually(t, "the command goes on", func() bool {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		return err == nil && !bytes.Contains(stat, []byte(") T "))
	})
	x.types("two\n")
	x.expect("two\r\ntwo\r\n")
	x.types("\x03")
	x.expect("ready> ")
	x.types("echo code $?\n")
	x.expect("code 130")
	x.types("exit 0\n")
	if code := x.code(); code != 0 {
		t.Errorf("the shell ended with %d", code)
	}
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

// A command that was stopped for longer than the TTL is not resumed.
func TestLostWhileStopped(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key k --ttl 2400ms ` + noGrace + ` -- sh -c 'echo $$ >` + file + `; cat; echo went on'` + "\n")
	pid := exists(t, file)
	x.catReads()
	x.types("\x1a")
	x.expect("ready> ")
	time.Sleep(2500 * time.Millisecond) // the lease
	x.types("fg\n")
	dead(t, pid)
	x.expect("was lost: expired")
	x.types("echo code $?\n")
	x.expect("code 76")
	x.mu.Lock()
	defer x.mu.Unlock()
	if strings.Contains(x.shown.String(), "\nwent on") {
		t.Errorf("it went on: %q", x.shown.String())
	}
}

// Ctrl-Z and fg work during --on-lost.
func TestStoppedCompensation(t *testing.T) {
	t.Parallel()
	x := atTerminal(t, lockFolder(t), "/bin/sh", "-i")
	x.expect("ready> ")
	x.types(`"$LOCKER" run --key k --max-hold 100ms --on-lost 'echo un''doing; read line; echo "undone: $line"' -- sleep 100` + "\n")
	x.expect("undoing")
	x.types("\x1a")
	x.expect("ready> ")
	x.types("fg\n")
	x.expect("fg\r\n")
	x.types("all\n")
	x.expect("undone: all")
	x.expect("ready> ")
}

func TestBreakAsks(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "pid")
	holder := start(t, locks, "run", "--key", "job", "--grace", "100ms", "--", "sh", "-c", `echo $$ >"$0"; exec sleep 100`, file)
	exists(t, file)
	run(t, locks, "break", "job").ends(64, "pass --yes")
	x := atTerminal(t, locks, program, "break", "job")
	x.expect("Break job (held by ")
	x.types("n\n")
	x.expect("canceled")
	if code := x.code(); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
	x = atTerminal(t, locks, program, "break", "job")
	x.expect("[y/N]")
	x.types("y\n")
	x.expect("revoked: job")
	holder.ends(76, "taken")
}

func TestLongWaitIsExplained(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	holder := hold(t, locks, "--key", "job", "--holder", "night shift")
	piped := start(t, locks, "run", "--key", "job", "true")
	x := atTerminal(t, locks, program, "run", "--key", "job", "echo", "my turn")
	x.expect(`waiting for "job", which is held by night`)
	holder.stop()
	x.expect(" shift\r\nmy turn")
	if got := piped.output(); got != "" {
		t.Errorf("got %q without a terminal, want no output", got)
	}
}

// On a terminal, check shows progress and colors failures, which deleting the state files causes.
func TestBrokenPromise(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	dir := lockFolder(t)
	x := atTerminal(t, dir, program, "check", "--ttl", "500ms", "--at-once", "32")
	x.expect("\x1b[32mpassed") // The suite would stop at once if its first locks were lost.
	x.expect("checks done, ")
	over, stopped := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(stopped)
		for {
			select {
			case <-over:
				return
			case <-time.After(20 * time.Millisecond):
				for _, file := range left(t, dir) {
					_ = os.Remove(file)
				}
			}
		}
	}()
	end := sync.OnceFunc(func() { close(over); <-stopped })
	defer end()
	x.expect("\x1b[31mFAILED")
	end()
	x.expect("\x1b[32mpassed")
	if code := x.code(); code != exitNo {
		t.Errorf("exit code %d, want %d", code, exitNo)
	}
	x = atTerminal(t, lockFolder(t), "/bin/sh", "-c", `NO_COLOR=1 exec "$LOCKER" check --ttl 500ms --at-once 16`)
	x.expect("passed ")
	x.mu.Lock()
	if strings.Contains(x.shown.String(), "\x1b[32m") {
		t.Error("coloured in spite of NO_COLOR")
	}
	x.mu.Unlock()
	x.types("\x03") // killed, it would leave holders that it has stopped
	x.code()
}

func TestNohup(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pids")
	cmd := exec.CommandContext(t.Context(), "/bin/sh", "-c", `trap "" HUP; exec "$0" run --key k -- sh -c 'echo $PPID >"$0"; sleep 0.5' "$1"`, program, file)
	cmd.Env = append(os.Environ(), "LOCKER_URL=file://"+t.TempDir())
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	pid, err := strconv.Atoi(exists(t, file))
	if err != nil {
		t.Fatal(err)
	}
	signalTo(t, pid, syscall.SIGHUP)
	if err := cmd.Wait(); err != nil {
		t.Errorf("an ignored SIGHUP ended it: %v", err)
	}
}
