//go:build linux || darwin

package filebackend

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// The second Read finds the token that the first has written, as it would after a killed process.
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
		for _, call := range []string{"first", "second"} {
			if _, err := NewGuard(dir).Read(t.Context(), "report", 1); !errors.Is(err, errDisk) {
				t.Errorf("the %s Read returned %v, although the %s was not synced", call, err, what)
			}
		}
	}
}
