//go:build linux

package command

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"golang.org/x/sys/unix"
)

func TestRunIsTheCommand(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	run(t, locks, "run", "--key", "k", "--", "true").ends(0, "")
	run(t, locks, "run", "--key", "k", "sh", "-c", "exit 7").ends(7, "")
	run(t, locks, "run", "--key", "k", "--", "sh", "-c", "kill -KILL $$").ends(128+9, "")

	s := prepare(t, locks, "run", "--key", "a key", "--ttl", "20s", "--", "sh", "-c", `cat; echo "$LOCKER_KEY|$LOCKER_TTL|$0" "$@" >&2; echo "$LOCKER_TOKEN"`, "x", "y z", "--")
	s.Stdin = strings.NewReader("what comes in\n")
	s.begin()
	s.code()
	token, found := strings.CutPrefix(s.out.String(), "what comes in\n")
	if n, err := strconv.ParseUint(strings.TrimSpace(token), 10, 64); !found || err != nil || n == 0 {
		t.Errorf("standard output: %q", s.out.String())
	}
	if got, want := s.err.String(), "a key|20s|x y z --\n"; got != want {
		t.Errorf("standard error: %q, want %q", got, want)
	}
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

// A job that outlives its TTL still excludes other runs.
func TestNeverBoth(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks, work := lockFolder(t), t.TempDir()
	const ttl = 3 * time.Second
	job := start(t, locks, "run", "--key", "job", "--ttl", ttl.String(), noGrace, "--", "sh", "-c",
		`echo 1 >"$0/begun"; until [ -e "$0/enough" ]; do sleep 0.02; done; echo 1 >"$0/over"`, work)
	exists(t, filepath.Join(work, "begun"))
	impatient := start(t, locks, "run", "--key", "job", "--wait", ttl.String(), "--", "touch", filepath.Join(work, "both"))
	for begun := time.Now(); time.Since(begun) < ttl*3/2; {
		run(t, locks, "run", "--key", "job", "--no-wait", "--", "touch", filepath.Join(work, "both")).ends(75, fmt.Sprintf("pid %d: sh", job.Process.Pid))
	}
	impatient.ends(75, "is held by")
	waiter := start(t, locks, "run", "--key", "job", "--wait", "20s", "--", "cat", filepath.Join(work, "over"))
	if err := os.WriteFile(filepath.Join(work, "enough"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	job.ends(0, "")
	waiter.ends(0, "1\n")
	if _, err := os.Stat(filepath.Join(work, "both")); err == nil {
		t.Error("two had the lock")
	}
}

// The lock protects a counter that 100 processes increment.
func TestContenders(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const contenders = 100
	locks := lockFolder(t)
	counter := filepath.Join(t.TempDir(), "counter")
	if err := os.WriteFile(counter, []byte("0\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	all := make([]*started, contenders)
	for i := range all {
		all[i] = start(t, locks, "run", "--key", "counter", "--", "sh", "-c", `read n <"$0"; echo $((n+1)) >"$0"`, counter)
	}
	for _, s := range all {
		s.ends(0, "")
	}
	if got := exists(t, counter); got != strconv.Itoa(contenders) {
		t.Errorf("%d contenders have counted to %s", contenders, got)
	}
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

// family is a command that ignores SIGTERM, has a child that does too, and writes both numbers into the file $0.
const family = `trap "" TERM; sleep 100 & echo $$ $! >"$0"; wait; sleep 100`

// A revocation sends the group SIGTERM, then SIGKILL after the grace period, then runs --on-lost.
func TestTakenAway(t *testing.T) {
	t.Parallel()
	locks, work := lockFolder(t), t.TempDir()
	file, undone := filepath.Join(work, "pids"), filepath.Join(work, "undone")
	undo := `echo "$LOCKER_KEY $LOCKER_TOKEN $LOCKER_REASON" >>` + undone

	obedient := start(t, locks, "run", "--key", "job", "--ttl", "1h", "--on-lost", undo, "--", "sh", "-c", `sleep 100 & trap "exit 3" TERM; echo $$ >"$0"; wait`, file)
	exists(t, file)
	began := time.Now()
	run(t, locks, "break", "--force", "--yes", "job").ends(0, "revoked: job (held by ")
	obedient.ends(76, "was lost: taken")
	if took := time.Since(began); took > 20*time.Second {
		t.Errorf("a command that ends at SIGTERM ended after %v", took)
	}
	if got := strings.Fields(exists(t, undone)); len(got) != 3 || got[0] != "job" || got[2] != "taken" {
		t.Errorf("--on-lost saw %q", got)
	}

	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	stubborn := start(t, locks, "run", "--key", "job", "--ttl", "1h", "--grace", "500ms", "--", "sh", "-c", family, file)
	pids := strings.Fields(exists(t, file))
	began = time.Now()
	run(t, locks, "break", "--force", "--yes", "job")
	stubborn.ends(76, "was lost: taken")
	if took := time.Since(began); took < 500*time.Millisecond || took > 20*time.Second {
		t.Errorf("a command that ignores SIGTERM ended after %v, with a grace of 500ms", took)
	}
	for _, pid := range pids {
		dead(t, pid)
	}
}

// freeze blocks every operation on a lock directory, so that renewals fail.
func freeze(t *testing.T, locks string) (thaw func()) {
	t.Helper()
	var taken []*os.File
	files, err := filepath.Glob(filepath.Join(locks, "locker-boot-*", "*.lock"))
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, path := range files {
		file, err := os.Open(path)
		if err == nil {
			err = unix.Flock(int(file.Fd()), unix.LOCK_EX)
		}
		if err != nil {
			t.Fatal(err)
		}
		taken = append(taken, file)
	}
	thaw = sync.OnceFunc(func() {
		for _, file := range taken {
			_ = file.Close()
		}
	})
	t.Cleanup(thaw)
	return thaw
}

// SIGTERM comes one grace period before the deadline, and SIGKILL at the deadline.
func TestRenewalsFail(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl, grace = 3 * time.Second, time.Second
	for _, c := range []struct {
		name, script, reason string
		least, most          time.Duration // after the last renewal
	}{
		{"obedient", `trap "exit 3" TERM; echo $$ >"$0"; while :; do sleep 0.05; done`, "expiring", ttl - grace - ttl/50, ttl},
		{"stubborn", family, "expired", ttl - ttl/50, ttl + time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			locks, work := lockFolder(t), t.TempDir()
			file := filepath.Join(work, "pids")
			began := time.Now()
			s := start(t, locks, "run", "--key", "job", "--ttl", ttl.String(), "--grace", grace.String(), "--on-lost", "echo undone: $LOCKER_REASON", "--", "sh", "-c", c.script, file)
			pids := strings.Fields(exists(t, file))
			freeze(t, locks)
			frozen := time.Now() // the last renewal, or the grant, was between began and now
			for _, pid := range pids {
				dead(t, pid)
			}
			if least, most := time.Since(frozen), time.Since(began); most < c.least || least > c.most {
				t.Errorf("the command died %v to %v after the last renewal, want %v to %v", least, most, c.least, c.most)
			}
			s.ends(76, "undone: "+c.reason)
		})
	}
}

func TestMaxHold(t *testing.T) {
	t.Parallel()
	began := time.Now()
	run(t, lockFolder(t), "run", "--key", "k", "--ttl", "1h", "--max-hold", "300ms", "--", "sleep", "100").ends(76, "was lost: max hold")
	if took := time.Since(began); took > 20*time.Second {
		t.Errorf("it took %v", took)
	}
	run(t, lockFolder(t), "run", "--key", "k", "--max-hold", "50ms", "--on-lost", "kill -TERM $PPID; sleep 0.1; echo undone", "--", "sleep", "100").ends(76, "undone")
}

func TestMissingInterpreter(t *testing.T) {
	t.Parallel()
	script := filepath.Join(t.TempDir(), "deploy.sh")
	if err := os.WriteFile(script, []byte("#!/bin/sh\r\ntrue\r\n"), 0o700); err != nil {
		t.Fatal(err)
	}
	run(t, lockFolder(t), "run", "--key", "k", "--", script).ends(127, "interpreter not found")
}

// guarded waits until locker has started its watchdog.
func guarded(t *testing.T, pid int) {
	t.Helper()
	eventually(t, "there is a watchdog", func() bool {
		processes, _ := filepath.Glob("/proc/[0-9]*")
		return slices.ContainsFunc(processes, func(p string) bool {
			stat, _ := os.ReadFile(p + "/stat")
			_, rest, _ := strings.Cut(string(stat), ") ")
			if fields := strings.Fields(rest); len(fields) < 2 || fields[1] != strconv.Itoa(pid) {
				return false
			}
			args, _ := os.ReadFile(p + "/cmdline")
			return strings.Contains(string(args), "kill -s KILL")
		})
	})
}

// Killing locker kills the command's group, and the lock expires.
func TestKilled(t *testing.T) {
	t.Parallel()
	locks, work := lockFolder(t), t.TempDir()
	file := filepath.Join(work, "pids")
	s := start(t, locks, "run", "--key", "job", "--ttl", "1h", "--", "sh", "-c", family, file)
	pids := strings.Fields(exists(t, file))
	guarded(t, s.Process.Pid)
	if err := s.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	for _, pid := range pids {
		dead(t, pid)
	}
	run(t, locks, "run", "--key", "brief", "--ttl", "1s", noGrace, "-c", "kill -KILL $PPID").ends(128+9, "")
	run(t, locks, "run", "--key", "brief", "--wait", "10s", "--", "true").ends(0, "")
}

// Before the watchdog starts, the kernel kills the command.
func TestKilledYoung(t *testing.T) {
	needsLinuxSupervisor(t)
	t.Parallel()
	file := filepath.Join(t.TempDir(), "pid")
	s := start(t, lockFolder(t), "run", "--key", "k", "--", "sh", "-c", `echo $$ >"$0"; exec sleep 100`, file)
	pid := exists(t, file)
	if err := s.Process.Kill(); err != nil {
		t.Fatal(err)
	}
	dead(t, pid)
}

func TestChildKilled(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "pid")
	s := start(t, locks, "run", "--key", "k", "--", "sh", "-c", `echo $$ >"$0"; exec sleep 100`, file)
	pid, err := strconv.Atoi(exists(t, file))
	if err != nil {
		t.Fatal(err)
	}
	signalTo(t, pid, syscall.SIGKILL)
	s.ends(128+9, "")
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

// The lock is released if the command is killed while its group is stopped.
func TestStoppedGroup(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "pid")
	s := start(t, locks, "run", "--key", "k", "--", "sh", "-c", `echo $$ >"$0"; while :; do sleep 0.05; done`, file)
	pid, err := strconv.Atoi(exists(t, file))
	if err != nil {
		t.Fatal(err)
	}
	guarded(t, s.Process.Pid)
	signalTo(t, -pid, syscall.SIGSTOP)
	signalTo(t, pid, syscall.SIGKILL)
	s.ends(128+9, "")
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

// A nested run replaces the variables of the outer one.
func TestEnvironmentOfNested(t *testing.T) {
	t.Parallel()
	s := prepare(t, lockFolder(t), "run", "--key", "outer", "--", program, "run", "--key", "inner", "--ttl", "7s", "--", "cat", "/proc/self/environ")
	s.Env = append(s.Env, "LOCKER_TOKEN=5", "LOCKER_REASON=old")
	s.begin()
	s.ends(0, "")
	found := make(map[string][]string)
	for _, v := range strings.Split(s.out.String(), "\x00") {
		name, value, _ := strings.Cut(v, "=")
		found[name] = append(found[name], value)
	}
	if !slices.Equal(found["LOCKER_KEY"], []string{"inner"}) || !slices.Equal(found["LOCKER_TTL"], []string{"7s"}) ||
		len(found["LOCKER_TOKEN"]) != 1 || found["LOCKER_TOKEN"][0] == "5" || found["LOCKER_REASON"] != nil {
		t.Errorf("LOCKER_KEY %q, LOCKER_TTL %q, LOCKER_TOKEN %q, LOCKER_REASON %q", found["LOCKER_KEY"], found["LOCKER_TTL"], found["LOCKER_TOKEN"], found["LOCKER_REASON"])
	}
}

// A wait that gets no reply is an outage, not a conflict.
func TestNoAnswerIsNotHeld(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	run(t, locks, "run", "--key", "job", "--", "true").ends(0, "")
	stripes, err := filepath.Glob(filepath.Join(locks, "locker-boot-*", "*.lock"))
	if err != nil || len(stripes) == 0 {
		t.Fatal(stripes, err)
	}
	for _, stripe := range stripes {
		file, err := os.Open(stripe)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		if err := unix.Flock(int(file.Fd()), unix.LOCK_EX); err != nil {
			t.Fatal(err)
		}
	}
	run(t, locks, "run", "--key", "job", "--wait", "300ms", "--", "true").ends(69, "")
}

func TestSignalsArePassedOn(t *testing.T) {
	t.Parallel()
	for _, s := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGHUP, syscall.SIGUSR1} {
		file := filepath.Join(t.TempDir(), "pid")
		name := strings.TrimPrefix(unix.SignalName(s), "SIG")
		cmd := start(t, lockFolder(t), "run", "--key", "k", "--", "sh", "-c", `trap "exit 5" `+name+`; echo $$ >"$0"; while :; do sleep 0.02; done`, file)
		exists(t, file)
		signalTo(t, cmd.Process.Pid, s)
		cmd.ends(5, "")
	}
}

// A signal ends the wait and removes the waiter from the queue.
func TestSignalWhileWaiting(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "begun")
	holder := start(t, locks, "run", "--key", "job", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file)
	exists(t, file)
	waiter := start(t, locks, "run", "--key", "job", "--", "true")
	waiting := func(n string) func() bool {
		return func() bool {
			return strings.Contains(run(t, locks, "show", "--json", "job").out.String(), `"waiters": `+n)
		}
	}
	eventually(t, "it waits", waiting("1"))
	signalTo(t, waiter.Process.Pid, syscall.SIGTERM)
	waiter.ends(128+15, "")
	if !waiting("0")() {
		t.Error("its place in the queue is left")
	}
	signalTo(t, holder.Process.Pid, syscall.SIGTERM)
	holder.ends(128+15, "")
}

// A command that blocks on a pipe keeps its lock, and dies of SIGPIPE if the reader exits.
func TestFullPipe(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	s := prepare(t, locks, "run", "--key", "job", "--ttl", "2500ms", noGrace, "--", "head", "-c", "1000000", "/dev/zero")
	s.Stdout = w
	s.begin()
	_ = w.Close()
	eventually(t, "the lock is held", func() bool { return len(left(t, locks)) > 0 })
	time.Sleep(3 * time.Second)
	run(t, locks, "run", "--key", "job", "--no-wait", "--", "true").ends(75, "is held by")
	if n, err := io.Copy(io.Discard, r); n != 1000000 || err != nil {
		t.Errorf("%d bytes came (%v)", n, err)
	}
	s.ends(0, "")

	r, w, err = os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	s = prepare(t, locks, "run", "--key", "k", "--", "yes")
	s.Stdout = w
	s.begin()
	_ = w.Close()
	if _, err := io.ReadFull(r, make([]byte, 100)); err != nil {
		t.Fatal(err)
	}
	_ = r.Close()
	s.ends(128+13, "")
}

// BenchmarkIdleWaiting measures the CPU use of a waiter.
func BenchmarkIdleWaiting(b *testing.B) {
	locks := lockFolder(b)
	file := filepath.Join(b.TempDir(), "begun")
	start(b, locks, "run", "--key", "job", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file)
	exists(b, file)
	waiter := start(b, locks, "run", "--key", "job", "--", "true")
	eventually(b, "it waits", func() bool {
		return strings.Contains(run(b, locks, "show", "--json", "job").out.String(), `"waiters": 1`)
	})
	time.Sleep(time.Second) // it has started
	used := func() time.Duration {
		var sum int64
		tasks, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", waiter.Process.Pid))
		if err != nil || len(tasks) == 0 {
			b.Skipf("this system does not tell the time that processes use (%v)", err)
		}
		for _, task := range tasks {
			text, err := os.ReadFile(task)
			if err != nil {
				b.Fatal(err)
			}
			n, err := strconv.ParseInt(strings.Fields(string(text))[0], 10, 64)
			if err != nil {
				b.Fatal(err)
			}
			sum += n
		}
		return time.Duration(sum)
	}
	before, began := used(), time.Now()
	for b.Loop() {
		time.Sleep(time.Second)
	}
	b.ReportMetric(100*float64(used()-before)/float64(time.Since(began)), "%-of-a-core")
	b.ReportMetric(0, "ns/op")
}

func TestSize(t *testing.T) {
	info, err := os.Stat(program)
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("the binary has %.1f MB", float64(info.Size())/1e6)
	if info.Size() >= 39e6 {
		t.Errorf("the binary has %d bytes, want less than 39 MB", info.Size())
	}
}

// The output of two competing loops does not interleave.
func TestTwoShells(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	log := filepath.Join(t.TempDir(), "log")
	var wg sync.WaitGroup
	for i := range 2 {
		wg.Go(func() {
			for range 10 {
				s := prepare(t, locks, "run", "--key", "job", "--", "sh", "-c", `echo begin $0 >>"$1"; sleep 0.1; echo end $0 >>"$1"`, strconv.Itoa(i), log)
				if err := s.Run(); err != nil {
					t.Errorf("%v: %s", err, s.err.String())
				}
			}
		})
	}
	wg.Wait()
	lines := strings.Split(exists(t, log), "\n")
	if len(lines) != 40 {
		t.Fatalf("%d lines, want 40", len(lines))
	}
	for i := 0; i < len(lines); i += 2 {
		if who, _ := strings.CutPrefix(lines[i], "begin "); lines[i+1] != "end "+who {
			t.Fatalf("both at once: %q, %q", lines[i], lines[i+1])
		}
	}
}
