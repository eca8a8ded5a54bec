package main

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// The downloads must include Go's license, also if they are built with a Go whose GOROOT has none.
func TestLicensesWithPackagedGo(t *testing.T) {
	servertest.Long(t)
	installed := strings.TrimSpace(output(t, nil, "go", "env", "GOROOT"))
	packaged, licenses := t.TempDir(), t.TempDir()
	entries, err := os.ReadDir(installed)
	servertest.Must(t, err)
	for _, entry := range entries {
		if name := entry.Name(); name != "LICENSE" {
			servertest.Must(t, os.Symlink(filepath.Join(installed, name), filepath.Join(packaged, name)))
		}
	}

	output(t, []string{"GOROOT=" + packaged}, "../../../tools/licenses.sh", licenses)

	_, err = os.Stat(filepath.Join(licenses, "github.com/go-sql-driver/mysql/LICENSE"))
	servertest.Must(t, err)
	copied, err := os.ReadFile(filepath.Join(licenses, "go/LICENSE"))
	servertest.Must(t, err)
	original, err := os.ReadFile(filepath.Join(installed, "LICENSE"))
	hasOriginal := err == nil
	if !bytes.Contains(copied, []byte("The Go Authors")) || hasOriginal && !bytes.Equal(copied, original) {
		t.Errorf("this is not Go's license:\n%s", copied)
	}
}
