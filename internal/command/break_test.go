//go:build linux

package command

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

func (b backend) token() string {
	b.Helper()
	var all []holdingJSON
	servertest.Must(b.T, json.Unmarshal([]byte(b.start("show", "--json", b.key).output()), &all))
	return fmt.Sprint(all[0].Token)
}

// The job takes a moment to stop, and the waiter checks that it has.
func testSafeBreak(b backend) {
	if b.scheme == "postgres" {
		defer b.hold().stop()
		b.start("break", "--yes", b.key).ends(exitUsage, "--force")
		return
	}
	if b.scheme != "file" {
		servertest.Long(b.T)
	}
	running := filepath.Join(b.TempDir(), "running")
	holder := b.start("run", "--key", b.key, "--ttl", "9s", "sh", "-c",
		`trap 'sleep 0.3; rm "$0"; exit' TERM; echo >"$0"; while :; do sleep 0.1; done`, running)
	exists(b, running)
	waiter := b.start("run", "--key", b.key, "test", "!", "-e", running)
	b.start("break", "--yes", "--token", b.token(), b.key).ends(0, "revoked")
	waiter.ends(0, "")
	holder.ends(exitLost, "was lost")
}

func TestBreakByToken(t *testing.T) {
	t.Parallel()
	b := backend{t, "file", "file://" + lockFolder(t), "k"}
	first := b.hold("--shared")
	token := b.token()
	second := b.hold("--shared")
	b.start("break", "k", "--yes").ends(exitUsage, "readers")
	b.start("break", "k", "--force", "--yes", "--token", token).ends(0, "revoked")
	first.ends(exitLost, "")
	b.start("break", "k", "--force", "--yes", "--token", token).ends(exitNo, "already released")
	second.stop()

	defer b.hold().stop()
	b.start("break", "k", "--force", "--yes", "--token", token).ends(exitNo, "not "+token)
	for _, bad := range []string{"--token=", "--token=0", "--token=-1", "--safe="} {
		b.start("break", "k", "--force", "--yes", bad).ends(exitUsage, "")
	}
}

func TestForcedBreakDoesNotWait(t *testing.T) {
	t.Parallel()
	for _, flag := range []string{"--force", "--safe=false"} {
		locks := lockFolder(t)
		run(t, locks, "run", "--key", "k", "--min-hold", "1h", "true").ends(0, "")
		run(t, locks, "break", "k", "--yes", "--safe", "--force").ends(exitUsage, "only one of")
		run(t, locks, "break", "k", "--yes", flag).ends(0, "revoked")
		run(t, locks, "show", "k").ends(exitNo, "is free")
	}
}

// The holder has two of three votes, and one of those servers is down.
func TestBreakOnRedlockWithoutAMajority(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	redistest.Remember(t, group, "locker:")
	b := backend{t, "redlock", group.URL, "k"}
	b.start("break", "k", "--yes", "--force", "--token", "1").ends(exitNo, "")
	b.hold("--ttl", "1m")
	token := b.token()
	b.start("break", "k", "--yes").ends(exitUsage, "--force")

	servertest.Must(t, group.Members[1].Kill(t.Context()))
	voter := redis.NewClient(&redis.Options{Addr: group.Members[0].Addr})
	defer voter.Close()
	servertest.Must(t, voter.FlushAll(t.Context()).Err())
	b.start("break", "k", "--yes", "--token", token).ends(exitUsage, "--force")
	b.start("break", "k", "--yes", "--force", "--token", token).ends(exitUnavailable, group.Members[1].Addr)
}
