//go:build unix

package repo_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// TestPin runs "s3backend/tidy.sh -pin" on each commit of a small repository, once all its tags exist.
func TestPin(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip(err)
	}
	const core = "github.com/locker/locker"
	dir := t.TempDir()
	err := os.CopyFS(dir, fstest.MapFS{
		"go.mod":            {Data: []byte("module " + core + "\ngo 1.21\n")},
		"locker.go":         {Data: []byte("package locker\n")},
		"s3backend/go.mod":  {Data: []byte("module " + core + "/s3backend\ngo 1.21\n")},
		"s3backend/go.sum":  {},
		"s3backend/s3.go":   {Data: []byte("package s3backend\nimport _ \"" + core + "\"\n")},
		"s3backend/tidy.sh": {Data: []byte(readFiles(t, "s3backend/tidy.sh"))},
	})
	if err != nil {
		t.Fatal(err)
	}
	run := func(script string) string {
		t.Helper()
		cmd := exec.CommandContext(t.Context(), "sh", "-ec", script)
		cmd.Dir = dir
		cmd.Env = []string{
			"PATH=" + os.Getenv("PATH"), "GOPROXY=off", "GOPATH=" + dir + "/.go", "GOCACHE=" + dir + "/.cache",
			"GIT_CONFIG_NOSYSTEM=1", "GIT_COMMITTER_DATE=2027-01-02T04:04:05+01:00",
		}
		out, err := cmd.CombinedOutput()
		if err != nil {
			t.Fatalf("%s: %v\n%s", script, err, out)
		}
		return strings.TrimSpace(string(out))
	}

	history := []struct{ tags, want string }{
		{"", "v0.0.0-REV"},
		{"v1.0.0-rc.1", "v1.0.0-rc.1"},
		{"", "v1.0.0-rc.1.0.REV"},
		{"v1.0.0-rc.2 v1.0.0", "v1.0.0"},
		{"s3backend/v1.5.0 lockerotel/v1.5.0", "v1.0.1-0.REV"},
		{"v2.0.0 v1.7 v1.08.0 vendor", "v1.0.1-0.REV"}, // not versions of this module
		{"v1.10.9", "v1.10.9"},
		{"v1.9.0", "v1.10.10-0.REV"}, // the highest tag counts, and not the nearest
	}
	run("git init; git config user.name test; git config user.email test@example.com")
	var commits []string
	for _, step := range history {
		commits = append(commits, run("git commit -q --allow-empty -m commit; git rev-parse HEAD"))
		for tag := range strings.FieldsSeq(step.tags) {
			run("git tag -a -m tag " + tag)
		}
	}
	for i, step := range history {
		run("sh s3backend/tidy.sh -pin " + commits[i])
		_, got, _ := strings.Cut(readFiles(t, filepath.Join(dir, "s3backend/go.mod")), "require "+core+" ")
		want := strings.Replace(step.want, "REV", "20270102030405-"+commits[i][:12], 1)
		if got = strings.TrimSpace(got); got != want {
			t.Errorf("commit %d with the tags %q: pinned %s, want %s", i, step.tags, got, want)
		}
	}
}
