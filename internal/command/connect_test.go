//go:build linux

package command

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestWaitCoversConnecting(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	patient := start(t, lockFolder(t), "run", "--key", "k", "--url", server.URL, "--wait", "1m", "--", "true")
	run(t, lockFolder(t), "run", "--key", "k", "--url", server.URL, "--wait", "1s", "--", "true").ends(69, "unavailable")
	if err := server.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	patient.ends(0, "")
}

// Connecting takes longer than this wait, which must neither end the attempt nor be used up.
func TestConnectingKeepsAShortWait(t *testing.T) {
	t.Parallel()
	files, err := parseTarget("file://" + lockFolder(t))
	servertest.Must(t, err)
	l, left, err := files.connect(t.Context(), nil, time.Nanosecond)
	servertest.Must(t, err)
	defer l.Close()
	if left != time.Nanosecond {
		t.Errorf("%v is left of the wait, want all of it", left)
	}
}

func TestOutageDuringWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	holder, err := locker.Open(t.Context(), server.URL, locker.WithReleaseTimeout(time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close()
	if _, err := holder.Acquire(t.Context(), "job"); err != nil {
		t.Fatal(err)
	}
	waiter := start(t, lockFolder(t), "run", "--url", server.URL, "--key", "job", "--wait", "5s", "--", "true")
	eventually(t, "the command waits", func() bool {
		held, err := holder.Inspect(t.Context(), "job")
		return err == nil && held.Waiters == 1
	})
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	waiter.ends(69, "unavailable")
}

// A server that never replies is an outage, and a signal ends the wait for it.
func TestSilentServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server, err := net.Listen("tcp", "127.0.0.1:0") // the kernel takes the connections
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	address := server.Addr().String()
	interrupted := start(t, "/unused", "run", "--key", "k", "--url", "redis://"+address, "--", "true")
	eventually(t, "signals are caught", func() bool { // SIGTSTP is the last, and Go catches it only when it is asked to
		var caught uint64
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", interrupted.Process.Pid))
		if _, line, found := strings.Cut(string(status), "SigCgt:"); err == nil && found {
			_, err = fmt.Sscanf(line, "%x", &caught)
		}
		return err == nil && caught&(1<<(syscall.SIGTSTP-1)) != 0
	})
	began := time.Now()
	signalTo(t, interrupted.Process.Pid, syscall.SIGTERM)
	interrupted.ends(128+15, "")
	if took := time.Since(began); took > 2*time.Second {
		t.Errorf("it ended %v after SIGTERM", took)
	}
	var all []*started
	for _, url := range []string{"redis://" + address, "redis+cluster://" + address, "redis+sentinel://" + address + "/x", "postgres://" + address} {
		all = append(all, start(t, "/unused", "run", "--key", "k", "--url", url, "--", "true"))
	}
	for _, s := range all {
		s.ends(69, "")
	}
}

// A silent host's connect_timeout is as long as the limits of Open, of an acquire and of the command.
func TestSilentPostgresHostsAreSkipped(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	silentHost := func() string {
		listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0") // the kernel takes the connections
		servertest.Must(t, err)
		t.Cleanup(func() { _ = listener.Close() })
		return listener.Addr().String()
	}
	wantCodes := map[*started]int{}
	for _, c := range []struct {
		hosts         []string
		timeout, wait string
		want          int
	}{
		{[]string{silentHost(), server.Addr}, "14", "--no-wait", exitOK},
		{[]string{silentHost(), server.Addr}, "10", "--wait=15s", exitOK},
		{[]string{silentHost(), silentHost(), silentHost(), server.Addr}, "4", "--no-wait", exitOK},
		{[]string{silentHost(), silentHost()}, "2", "--no-wait", exitUnavailable},
		{[]string{silentHost(), silentHost()}, "600", "--wait=1s", exitUnavailable},
		{[]string{silentHost()}, "600", "--no-wait", exitUnavailable},
	} {
		_, rest, _ := strings.Cut(strings.Replace(server.URL, server.Addr, strings.Join(c.hosts, ","), 1), ":")
		for _, scheme := range []string{"postgres:", "postgres+table:"} {
			url := scheme + rest + "&connect_timeout=" + c.timeout
			wantCodes[start(t, "/unused", "run", "--url", url, "--key", c.timeout, c.wait, "--", "true")] = c.want
		}
	}
	for s, want := range wantCodes {
		s.ends(want, "")
	}
}

func TestStrayQuoteIsRefused(t *testing.T) {
	t.Parallel()
	for ending, want := range map[string]int{`"`: exitUsage, "'": exitUsage, "”": exitUsage, "%22": exitOK, "'s": exitOK} {
		s := run(t, "/unused", "run", "--key", "k", "--url", "file://"+lockFolder(t)+"/app"+ending, "--", "true")
		s.ends(want, "")
		if strings.Contains(s.output(), "stray quote") != (want == exitUsage) {
			t.Errorf("a URL that ends in %s printed %q", ending, s.output())
		}
	}
}

func TestPastedParametersAreRefused(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{})
	runWith := func(prefix string) *started {
		return run(t, "/unused", "run", "--url", "redis://"+server.Addr+"?prefix="+prefix, "--key", t.Name(), "true")
	}
	runWith("app:?db=1").ends(exitUsage, "second ?")
	runWith(`"app:"`).ends(exitUsage, "stray quote")
	runWith("app:%3Fdb=1").ends(exitOK, "")
}

func TestEncodedColonHidesThePasswordInAKey(t *testing.T) {
	t.Parallel()
	s := run(t, lockFolder(t), "show", "--verbose", "postgres://app%3Ahunter2@db1/app")
	if s.ends(exitNo, "did you mean --url"); strings.Contains(s.output(), "hunter2") {
		t.Errorf("printed the password: %s", s.output())
	}
}

// A server that refuses clients for now is an outage, and a wrong password is not.
func TestServerRefusals(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Password: "right"})
	run(t, "/unused", "show", "--url", "redis://:wrong@"+server.Addr).ends(64, "password")
	admin := redis.NewClient(&redis.Options{Addr: server.Addr, Password: "right"})
	defer admin.Close()
	if err := admin.ConfigSet(t.Context(), "maxclients", "1").Err(); err != nil {
		t.Fatal(err)
	}
	run(t, "/unused", "show", "--url", server.URL).ends(69, "unavailable")
}

func TestS3NamesTheOtherBuild(t *testing.T) {
	t.Parallel()
	run(t, "/unused", "run", "--key", "k", "--url", "s3://bucket/prefix", "--", "true").ends(64, installWithS3)
	for _, page := range []string{"s3.md", "operating.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		if err != nil || !strings.Contains(string(text), strings.TrimPrefix(installWithS3, "go install ")) {
			t.Errorf("docs/%s does not say how to install it (%v)", page, err)
		}
	}
}

func TestBuildWithoutEtcd(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	s := prepare(t, "/unused", "show", "--url", "ETCDS://127.0.0.1:1")
	s.Path = filepath.Join(t.TempDir(), "locker")
	if err := build(s.Path, "-tags", "noetcd"); err != nil {
		t.Fatal(err)
	}
	s.begin()
	s.ends(64, "without -tags noetcd")
}
