//go:build linux

package command

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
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
		b.start("break", "--yes", "--safe", b.key).ends(exitUsage, "--safe is not supported")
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
	b.start("break", "--yes", "--safe", "--token", b.token(), b.key).ends(0, "revoked")
	waiter.ends(0, "")
	holder.ends(exitLost, "was lost")
}

func TestBreakByToken(t *testing.T) {
	t.Parallel()
	b := backend{t, "file", "file://" + lockFolder(t), "k"}
	first := b.hold("--shared")
	token := b.token()
	second := b.hold("--shared")
	b.start("break", "k", "--yes", "--safe").ends(exitUsage, "readers")
	b.start("break", "k", "--yes", "--token", token).ends(0, "revoked")
	first.ends(exitLost, "")
	b.start("break", "k", "--yes", "--token", token).ends(exitNo, "already released")
	second.stop()

	defer b.hold().stop()
	b.start("break", "k", "--yes", "--token", token).ends(exitNo, "not "+token)
	for _, bad := range []string{"--token=", "--token=0", "--token=-1", "--safe="} {
		b.start("break", "k", "--yes", bad).ends(exitUsage, "")
	}
}
