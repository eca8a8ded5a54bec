//go:build linux

package command

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// safeBreak revokes a minimum hold, which keeps the key locked. It returns the first lines that break prints.
func safeBreak(t *testing.T, url, key string, lines int, flags ...string) []string {
	t.Helper()
	run(t, "/unused", "run", "--url", url, "--key="+key, "--min-hold", "179m30s", "true").ends(0, "")
	path := filepath.Join(t.TempDir(), "said")
	said, err := os.Create(path)
	servertest.Must(t, err)
	defer said.Close()
	s := prepare(t, strings.TrimPrefix(url, "file://"), append(flags, "break", "--safe", "--yes", "--verbose", "--", key)...)
	s.Stderr = said
	s.begin()
	eventually(t, "break explains its wait", func() bool { return strings.Contains(exists(t, path), "still locked") })
	text := exists(t, path)
	got := strings.Split(text, "\n")
	if len(got) != lines || !strings.Contains(got[0], "within 3h0m") || strings.Contains(text, "hunter2") {
		t.Fatalf("got %q, want %d lines without a password", got, lines)
	}
	return got
}

// paste runs a line in a shell whose LOCKER_URL names the given directory.
func paste(t *testing.T, shell, locks, line string) *started {
	t.Helper()
	path, err := exec.LookPath(shell)
	if err != nil {
		t.Skip(err)
	}
	s := prepare(t, locks, "-c", line)
	s.Path, s.Args[0] = path, shell
	s.Env = append(s.Env, "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	s.begin()
	return s
}

func TestCommandOfASafeBreakCanBePasted(t *testing.T) {
	t.Parallel()
	var all sync.WaitGroup // each waits for a second, and uses no processor time
	defer all.Wait()
	test := func(name string, f func(*testing.T)) { all.Go(func() { t.Run(name, f) }) }
	for key, shell := range map[string]string{
		"report": "sh", "-a b": "sh", "--url": "sh", "--": "sh", `it's "$HOME" * !x \`: "bash",
		"-\t100%s\\n\n\u00a0é'\x1b": "sh", "two\nlines": "bash",
	} {
		test(key, func(t *testing.T) {
			locks := lockFolder(t)
			line := safeBreak(t, "file://"+locks, key, 2)[1]
			line = strings.Replace(line, " break ", " break --url file://"+locks+" ", 1)
			paste(t, shell, lockFolder(t), line).ends(0, "revoked: ")
			run(t, locks, "show", "--", key).ends(exitNo, "is free")
		})
	}
	test("LOCKER_URL", func(t *testing.T) {
		locks := lockFolder(t)
		paste(t, "sh", locks, safeBreak(t, "file://"+locks, "k", 2)[1]).ends(0, "revoked: ")
	})
	test("its own URL", func(t *testing.T) {
		url := "file://" + lockFolder(t) + "/a&b'c"
		paste(t, "sh", lockFolder(t), safeBreak(t, url, "k", 2, "--url", url)[1]).ends(0, "revoked: ")
	})
	test("a password in the URL", func(t *testing.T) {
		url := servertest.Redis(t, servertest.RedisOptions{Password: "hunter2"}).URL
		lines := safeBreak(t, url, "k", 2, "--url", url)
		if !strings.Contains(lines[0], "add your --url") {
			t.Errorf("got %q", lines[0])
		}
		paste(t, "sh", lockFolder(t), lines[1]+" --url '"+url+"'").ends(0, "revoked: ")
	})
	test("a password in the key", func(t *testing.T) {
		safeBreak(t, "file://"+lockFolder(t), "dump postgres://app:hunter2@db1/app", 1)
	})
}

func TestCommandInAnErrorStandsAlone(t *testing.T) {
	t.Parallel()
	run(t, "/unused", "show", "--url", "s3://bucket/prefix").ends(exitUsage, ":\n"+installWithS3+"\n")
}
