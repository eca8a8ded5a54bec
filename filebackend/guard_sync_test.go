//go:build linux || darwin

package filebackend

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// The second call finds the token that the first has written, as it would after a killed process.
// Linux can mark the pages of a failed sync as clean, so that call must write them again.
func TestGuardSyncsTheTokenBeforeItsUse(t *testing.T) {
	t.Cleanup(func() { fsync = (*os.File).Sync })
	errDisk := errors.New("the disk has failed")
	for what, name := range map[string]string{"token file": ".report.token", "directory": "."} {
		dir := t.TempDir()
		fsync = func(file *os.File) error {
			if file.Name() == filepath.Join(dir, name) {
				return errDisk
			}
			return nil
		}
		guard := NewGuard(dir)
		for _, call := range []string{"first", "second"} {
			if _, err := guard.Read(t.Context(), "report", 1); !errors.Is(err, errDisk) {
				t.Errorf("the %s Read returned %v, although the %s was not synced", call, err, what)
			}
		}

		fsync = (*os.File).Sync
		token, longAgo := filepath.Join(dir, ".report.token"), time.Unix(1, 0)
		if err := errors.Join(os.Chtimes(token, longAgo, longAgo), guard.Set(t.Context(), "report", nil, 1)); err != nil {
			t.Fatal(err)
		}
		if info, err := os.Stat(token); err != nil || info.ModTime().Equal(longAgo) {
			t.Errorf("the token was not written again after a failed sync of the %s (%v)", what, err)
		}
	}
}
