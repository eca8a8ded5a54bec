//go:build linux

package command

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// program is the built command, which all tests run.
var program string

func TestMain(m *testing.M) {
	if os.Getenv(suspendedMachine) != "" {
		os.Exit(runOnSuspendedMachine())
	}
	// A shell without job control lets what it runs in the background ignore Ctrl-C, as nohup does with its signal, and the commands
	// would inherit that.
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGQUIT, syscall.SIGHUP} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
	if err := os.Setenv("TZ", "UTC"); err != nil { // elsewhere, --once-per needs --time-zone
		panic(err)
	}
	folder, err := os.MkdirTemp("", "locker-command-")
	if err != nil {
		panic(err)
	}
	if err := os.Chmod(folder, 0o755); err != nil { //nolint:gosec // other users run it too
		panic(err)
	}
	program = filepath.Join(folder, "locker")
	code := 1
	if err := build(program, "-tags="+buildTags()); err == nil {
		code = m.Run()
	} else {
		fmt.Fprintln(os.Stderr, err)
	}
	_ = os.RemoveAll(folder)
	os.Exit(code)
}

// buildTags returns the tags with which the tests were built.
func buildTags() string {
	info, _ := debug.ReadBuildInfo()
	for _, setting := range info.Settings {
		if setting.Key == "-tags" {
			return setting.Value
		}
	}
	return ""
}

// needsLinuxSupervisor skips a test of something that the supervisor of other systems cannot do.
func needsLinuxSupervisor(t *testing.T) {
	t.Helper()
	if strings.Contains(buildTags(), "locker_portable") {
		t.Skip("the portable supervisor knows only the job's process group")
	}
}

// build builds the command as docs/operating.md recommends. That is without cgo, and so without the race
// detector, even if GOFLAGS asks for it.
func build(path string, flags ...string) error {
	args := append([]string{"build", "-buildvcs=false", "-race=false", "-ldflags=-s", "-o", path}, append(flags, "../../cmd/locker")...)
	cmd := exec.CommandContext(context.Background(), "go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// noGrace is for a run whose short TTL must not expire. With the default grace period, a renewal
// that is late by a third of the TTL already stops the command.
const noGrace = "--grace=1ms"

// started is a command that runs.
type started struct {
	*exec.Cmd
	t        testing.TB
	out, err bytes.Buffer
	done     chan struct{}
}

// start starts locker with LOCKER_URL set to a lock directory.
func start(t testing.TB, folder string, args ...string) *started {
	t.Helper()
	s := prepare(t, folder, args...)
	s.begin()
	return s
}

func prepare(t testing.TB, folder string, args ...string) *started {
	s := &started{Cmd: exec.CommandContext(t.Context(), program, args...), t: t, done: make(chan struct{})}
	s.Env = append(os.Environ(), "LOCKER_URL=file://"+folder, "NO_COLOR=1")
	s.Stdout, s.Stderr = &s.out, &s.err
	s.WaitDelay = 10 * time.Second
	return s
}

func (s *started) begin() {
	s.t.Helper()
	if err := s.Start(); err != nil {
		s.t.Fatal(err)
	}
	go func() {
		defer close(s.done)
		_ = s.Wait()
	}()
	s.t.Cleanup(func() {
		_ = s.Process.Kill()
		<-s.done
	})
}

// code waits for the end, and tells it as a shell does.
func (s *started) code() int {
	s.t.Helper()
	select {
	case <-s.done:
	case <-time.After(30 * time.Second):
		_ = s.Process.Kill()
		<-s.done
		s.t.Fatalf("%v ran still after 30 s; it said %q and %q", s.Args, s.out.String(), s.err.String())
	}
	return codeOf(s.Cmd)
}

func codeOf(cmd *exec.Cmd) int {
	if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signaled() {
		return exitSignal + int(status.Signal())
	}
	return cmd.ProcessState.ExitCode()
}

// ends fails the test if the command does not end with that code, or does not say what is wanted.
func (s *started) ends(code int, says string) {
	s.t.Helper()
	if got := s.code(); got != code || !strings.Contains(s.out.String()+s.err.String(), says) {
		s.t.Errorf("%q ended with %d and said %q and %q; want %d and %q", s.Args[1:], got, s.out.String(), s.err.String(), code, says)
	}
}

func run(t testing.TB, folder string, args ...string) *started {
	t.Helper()
	s := start(t, folder, args...)
	s.code()
	return s
}

var eventually = servertest.Eventually

// exists waits for a file that a command makes, and returns what is in it.
func exists(t testing.TB, path string) string {
	t.Helper()
	var text []byte
	eventually(t, "there is "+filepath.Base(path), func() bool {
		var err error
		text, err = os.ReadFile(path)
		return err == nil && bytes.HasSuffix(text, []byte("\n"))
	})
	return strings.TrimSpace(string(text))
}

// dead waits for the end of a process.
func dead(t *testing.T, pid string) {
	t.Helper()
	eventually(t, "process "+pid+" is dead", func() bool {
		stat, err := os.ReadFile("/proc/" + pid + "/stat")
		return err != nil || bytes.Contains(stat, []byte(") Z "))
	})
}

// left returns the state files and mailboxes in a lock directory.
func left(t *testing.T, folder string) (files []string) {
	t.Helper()
	for _, pattern := range []string{"k-*", "m-*"} {
		found, err := filepath.Glob(filepath.Join(folder, "locker-boot-*", pattern))
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, found...)
	}
	return files
}

// signalTo sends a signal to a process by its number.
func signalTo(t *testing.T, pid int, s syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(pid, s); err != nil {
		t.Fatalf("%v to %d: %v", s, pid, err)
	}
}

// lockFolder returns a lock directory, in memory if possible. On a busy disk, the journal can delay
// an operation by up to a second.
func lockFolder(t testing.TB) string {
	t.Helper()
	folder, err := os.MkdirTemp("/dev/shm", "locker-test-") //nolint:usetesting // that one may be on a disk
	if err != nil {
		return t.TempDir()
	}
	t.Cleanup(func() { _ = os.RemoveAll(folder) })
	return folder
}

// hold starts a run with the given flags, and returns when its command has started.
func hold(t *testing.T, locks string, flags ...string) *started {
	t.Helper()
	file := filepath.Join(t.TempDir(), "begun")
	command := []string{"--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file, "--password=hunter2"}
	s := start(t, locks, slices.Concat([]string{"run"}, flags, command)...)
	exists(t, file)
	return s
}

// stop ends a run that hold has started.
func (s *started) stop() {
	s.t.Helper()
	_ = s.Process.Signal(syscall.SIGTERM)
	s.ends(exitSignal+15, "")
}

// output returns what the command printed on both streams.
func (s *started) output() string {
	s.t.Helper()
	s.code()
	return s.out.String() + s.err.String()
}
