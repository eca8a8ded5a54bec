//go:build linux

package command

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
)

// The suite depends on timing, so no other test runs in parallel.
func TestCheck(t *testing.T) {
	servertest.Long(t)
	t.Run("files", checkFiles)
	t.Run("memory", checkMemory)
}

// checkFiles verifies that check disturbs no other key and removes its own.
func checkFiles(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	file := filepath.Join(t.TempDir(), "begun")
	neighbour := start(t, locks, "run", "--key", "neighbour", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 300`, file)
	exists(t, file)
	s := prepare(t, locks, "check", "--json", "--ttl", "1s", "--at-once", "16")
	s.Env = append(s.Env, "CI=true") // the command is tested here, not how busy the machine is
	s.begin()
	select {
	case <-s.done:
	case <-time.After(3 * time.Minute):
		t.Fatalf("it runs still: %s", s.out.String())
	}
	lines := strings.Split(strings.TrimSpace(s.out.String()), "\n")
	outcomes := map[string]int{}
	for _, line := range lines[:len(lines)-1] {
		var row struct{ Property, Outcome, Clause, Seen string }
		if err := json.Unmarshal([]byte(line), &row); err != nil || row.Property == "" || row.Clause == "" {
			t.Errorf("%s: %v", line, err)
		}
		if outcomes[row.Outcome]++; row.Outcome == "failed" {
			t.Errorf("%s: %s", row.Property, row.Seen)
		}
	}
	var summary struct {
		Passed, Failed, Skipped int
		Capabilities            struct{ Backend, Fencing string }
	}
	if err := json.Unmarshal([]byte(lines[len(lines)-1]), &summary); err != nil {
		t.Fatal(err)
	}
	if summary.Passed != outcomes["passed"] || summary.Passed < 50 || summary.Failed != outcomes["failed"] || summary.Capabilities.Backend != "file" || summary.Capabilities.Fencing != "crash" {
		t.Errorf("the summary says %+v; counted %v", summary, outcomes)
	}
	if code := s.ProcessState.ExitCode(); code != 0 && summary.Failed == 0 || s.err.Len() > 0 {
		t.Errorf("exit code %d, and it said %q", code, s.err.String())
	}
	eventually(t, "nothing is held but the neighbour's lock", func() bool {
		var all []holdingJSON
		_ = json.Unmarshal(run(t, locks, "show", "--json").out.Bytes(), &all)
		return len(all) == 1 && all[0].Key == "neighbour"
	})
	if files, err := filepath.Glob(filepath.Join(locks, "locker-boot-*", "k-*.json")); err != nil || len(files) != 1 {
		t.Errorf("left behind: %q (%v)", files, err)
	}
	select {
	case <-neighbour.done:
		t.Errorf("the neighbour was disturbed: %s", neighbour.err.String())
	default:
	}
}

// check passes on PostgreSQL, and leaves no lasting keys on Redis. The default of --at-once would take
// longer. TestCheckLeavesHalfOfTheConnections covers its limit.
//
// The suites run in turn, at the width that docs/conformance.md gives for two cores. More at once would
// keep both busy, so that checks fail or come too late to see anything.
func TestCheckOnServers(t *testing.T) {
	servertest.Long(t)
	check := func(t *testing.T, url string) {
		s := prepare(t, "/unused", "check", "--ttl", "1s", "--at-once", "6", url)
		s.Env = append(s.Env, "CI=true")
		s.begin()
		select {
		case <-s.done:
		case <-time.After(4 * time.Minute):
		}
		// The causes come first, because CI's summary shows only the start of a failure.
		for _, failure := range regexp.MustCompile(`FAILED .*(\n    .*){0,6}`).FindAllString(s.output(), -1) {
			t.Error(failure)
		}
		s.ends(0, ` 0 failed, `)
		// A check that was repeated after a stall names the source of its failure.
		report := regexp.MustCompile(`attempt \d failed: .*`).ReplaceAll(s.out.Bytes(), nil)
		for _, line := range regexp.MustCompile(`.*(Harness|Capabilities|\.go:|steps of 0s).*`).FindAll(report, -1) {
			t.Errorf("got an internal name: %s", line)
		}
		if s.err.Len() > 0 {
			t.Errorf("got logs:\n%s", s.err.String())
		}
	}
	t.Run("postgres", func(t *testing.T) {
		check(t, servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: []string{"-c", "max_connections=400"}}).URL)
	})
	t.Run("redis", func(t *testing.T) {
		server := servertest.Redis(t, servertest.RedisOptions{Private: true})
		run(t, "/unused", "bench", "--duration", "50ms", "--clients", "2", server.URL).ends(0, "held")
		check(t, server.URL)
		client := redis.NewClient(&redis.Options{Addr: server.Addr})
		defer client.Close()
		keys, err := client.Keys(t.Context(), "*").Result()
		if err != nil {
			t.Fatal(err)
		}
		const marker = "locker:{%run}" // of which each server keeps one
		for _, key := range keys {
			if left := client.PTTL(t.Context(), key).Val(); key != marker && (left > 2*time.Minute || left == -1) {
				t.Errorf("%q stays for %v", key, left)
			}
		}
	})
}

// Ctrl-C ends check and bench promptly, and they leave no lock.
func TestCheckInterrupted(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	for _, args := range [][]string{{"check", "--ttl", "1s", "--at-once", "16"}, {"bench", "--duration", "2s"}} {
		s := start(t, locks, args...)
		eventually(t, "it works", func() bool { return strings.Contains(run(t, locks, "show").out.String(), "KEY") })
		began := time.Now()
		signalTo(t, s.Process.Pid, syscall.SIGINT)
		s.ends(130, "")
		if took := time.Since(began); took > 15*time.Second {
			t.Errorf("%q ended after %v", args, took)
		}
		if strings.Contains(s.out.String(), "FAILED") {
			t.Errorf("%q said %s", args, s.out.String())
		}
		run(t, locks, "show").ends(0, "no locks are held")
	}
}

func checkMemory(t *testing.T) {
	t.Parallel()
	s := prepare(t, lockFolder(t), "check", "--ttl", "1s", "--at-once", "16", "mem://x")
	s.Env = append(s.Env, "CI=true") // as in checkFiles
	s.begin()
	select {
	case <-s.done:
	case <-time.After(3 * time.Minute):
		t.Fatalf("it runs still: %s", s.out.String())
	}
	s.ends(0, ` 0 failed, `)
	s.ends(0, "No safety violation found.")
	s.ends(0, fmt.Sprintf(" %d/%[1]d ", conformance.Count()))
}

func TestBench(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	s := run(t, locks, "bench", "--duration", "100ms", "--clients", "3")
	s.ends(0, "")
	for _, line := range []string{"round trip", "uncontended", "contended", "handover", "held"} {
		if !regexp.MustCompile(`(?m)^ *` + line + ` +[\d.]+[µm]?s +[\d.]+[µm]?s +\d+$`).MatchString(s.out.String()) {
			t.Errorf("there is no line %q in\n%s", line, s.out.String())
		}
	}
	if files := left(t, locks); len(files) > 0 {
		t.Errorf("left behind: %q", files)
	}
}

func TestEvictingRedis(t *testing.T) {
	t.Parallel()
	url := servertest.Redis(t, servertest.RedisOptions{
		Args: []string{"--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"},
	}).URL
	run(t, "/unused", "run", "--key", "k", "--url", url, "true").ends(64, "allow_eviction=true")
	url = servertest.SkipRecovery(url + "?allow_eviction=true")
	run(t, "/unused", "check", "--review", url).ends(1, "unsafe   eviction:")
	run(t, "/unused", "check", url, "--review", "--json").ends(1, `"unsafe":true`)
	run(t, "/unused", "run", "--key", "k", "--url", url, "true").ends(0, "")
}
