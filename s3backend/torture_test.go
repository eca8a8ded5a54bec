//go:build linux

package s3backend_test

import (
	"encoding/json"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

var tortureTime = flag.Duration("torture", 15*time.Second, "duration of TestTorture")

// TestTorture builds the torture command in this module's workspace, and runs it on versitygw.
func TestTorture(t *testing.T) {
	servertest.Long(t)
	if _, err := exec.LookPath("versitygw"); err != nil {
		servertest.Skip(t, "s3", err.Error())
	}
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	module, dir := filepath.Join(root, "s3backend"), t.TempDir()
	overlay, _ := json.Marshal(map[string]map[string]string{"Replace": {
		filepath.Join(root, "internal", "test", "torture", "s3.go"): filepath.Join(module, "testdata", "torture.go"),
	}})
	if err := os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600); err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(dir, "torture")
	for _, args := range [][]string{
		{"go", "build", "-race", "-buildvcs=false", "-overlay", filepath.Join(dir, "overlay.json"), "-o", program, "github.com/locker/locker/internal/test/torture"},
		{program, "-backend", "s3", "-time", tortureTime.String()},
	} {
		cmd := exec.CommandContext(t.Context(), args[0], args[1:]...)
		cmd.Stdout, cmd.Stderr = t.Output(), t.Output()
		if err := cmd.Run(); err != nil {
			t.Fatalf("%s: %v", cmd, err)
		}
	}
}
