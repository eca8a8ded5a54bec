package compat

import (
	"archive/zip"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/locker/locker/internal/servertest"
)

const (
	// releaseCommit defines the released API and format 1 of the stored data.
	releaseCommit = "2eec176188aaae0409340ab54ec6054b3d5d7eb7"
	repoRoot      = "../.."
)

// checkoutRelease extracts the released source into a temporary directory.
func checkoutRelease(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "release.zip")
	git := exec.CommandContext(t.Context(), "git", "-C", repoRoot, "archive", "-o", file, releaseCommit)
	if out, err := git.CombinedOutput(); err != nil {
		servertest.Skip(t, "history", fmt.Sprintf(
			"cannot read commit %.7s (in a shallow clone, run git fetch --unshallow): %v: %s",
			releaseCommit, err, out))
	}
	archive, err := zip.OpenReader(file)
	must(t, err)
	defer archive.Close()
	dir := t.TempDir()
	must(t, os.CopyFS(dir, archive))
	return dir
}

// build compiles a main package of the module in dir and returns the path of the executable.
func build(t *testing.T, dir, pkg string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), filepath.Base(pkg))
	if out, err := goCommand(t, "go", "build", "-C", dir, "-o", program, pkg).CombinedOutput(); err != nil {
		t.Fatalf("build %s in %s: %v\n%s", pkg, dir, err, out)
	}
	return program
}

// goCommand prepares a Go tool to run without the caller's workspace and build flags.
func goCommand(t *testing.T, name string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Env = append(os.Environ(), "GOWORK=off", "GOFLAGS=-mod=readonly -buildvcs=false")
	return cmd
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
