//go:build linux || darwin

package filebackend

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

func TestOneProcessSweepsInEachInterval(t *testing.T) {
	t.Parallel()
	path := t.TempDir()
	dir := &directory{path: path, boot: path}
	first, second := &sweeper{dir: dir}, &sweeper{dir: dir}
	for interval := range 3 {
		if !first.claim() {
			t.Errorf("interval %d has no sweep", interval)
		}
		if first.claim() || second.claim() {
			t.Errorf("interval %d has two sweeps", interval)
		}
		past := time.Now().Add(-sweepInterval - time.Second)
		first.checked, second.checked = past, past
		servertest.Must(t, os.Chtimes(filepath.Join(path, "swept"), past, past))
	}
}
