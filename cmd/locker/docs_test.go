//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker/internal/servertest"
)

// recipe returns the first code block after a heading of docs/operating.md.
func recipe(t *testing.T, heading string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/operating.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(text), "## "+heading+"\n")
	parts := strings.Split(section, "```")
	if len(parts) < 3 {
		t.Fatalf("no code block after the heading %q", heading)
	}
	_, block, _ := strings.Cut(parts[1], "\n")
	return block
}

// shell starts a script that finds locker in its PATH.
func shell(t *testing.T, locks, script string) *started {
	t.Helper()
	s := prepare(t, locks, "-c", script)
	s.Path, s.Args[0] = "/bin/sh", "sh"
	s.Env = append(s.Env, "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	s.begin()
	return s
}

func TestDemo(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	s := shell(t, lockFolder(t), recipe(t, "Try it"))
	for _, want := range []string{"HOLDER", `"demo" is held by`, "the second run exited with 75"} {
		s.ends(0, want)
	}
}
