//go:build linux

package command

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// recipe returns the first code block after a heading of a page of the manual.
func recipe(t *testing.T, page, heading string) string {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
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
	locks := lockFolder(t) // in place of the developer's own
	s := shell(t, "/unused", strings.Replace(recipe(t, "operating.md", "Try it"), "=file:", "=file://"+locks, 1))
	for _, want := range []string{"HOLDER", `"demo" is held by`, "the second run exited with 75"} {
		s.ends(0, want)
	}
}

// TestCronRecipe runs the crontab line as two hosts with different clocks would.
func TestCronRecipe(t *testing.T) {
	t.Parallel()
	url, bin := servertest.SkipRecovery(servertest.Redis(t, servertest.RedisOptions{Private: true}).URL), t.TempDir()
	if err := os.Symlink("/bin/pwd", filepath.Join(bin, "report")); err != nil {
		t.Fatal(err)
	}
	_, line, _ := strings.Cut(recipe(t, "operating.md", "cron"), "* * * * ")
	for host, want := range []string{"/\n", ""} {
		s := shell(t, "/unused", fmt.Sprintf("cd /; PATH=%s:$PATH LOCKER_URL=%s %s", bin, url, line))
		if s.code() != 0 || s.output() != want {
			t.Errorf("host %d: got %d, %q; want 0, %q", host, s.code(), s.output(), want)
		}
	}
}

func TestHelp(t *testing.T) {
	t.Parallel()
	for want, lines := range map[string][]string{
		"Exit codes:":        {"help", "--help", "-help", "-h"},
		"--min-hold":         {"help run", "--help run", "run --help", "run -h", "run -help -- job", "help run --all", "-h run --all"},
		"locker show report": {"show key --help"},
		"linux/":             {"version", "--version", "-version", "--version run", "-version x -y"},
	} {
		for _, line := range lines {
			run(t, "/unused", strings.Fields(line)...).ends(0, want)
		}
	}
}

var update = flag.Bool("update", false, "regenerate docs/command.md")

// TestDocument checks that docs/command.md matches the help texts.
func TestDocument(t *testing.T) {
	const path = "../../docs/command.md"
	want := `# Command reference

<!-- Generated from the help texts in internal/command by make update. -->

[Operating](operating.md) covers installation, signals and schedulers. [Jobs](jobs.md) has recipes for
periods, recovery and checkpoints. Every command also takes --help, --url and --verbose.
`
	for _, name := range []string{"", " run", " acquire", " release", " show", " break", " checkpoint", " status", " reset", " check", " bench", " completion"} {
		var help string
		for line := range strings.Lines(run(t, "/unused", strings.Fields("help"+name)...).output()) {
			if line = strings.TrimRight(line, " \n"); len(line) > 80 {
				t.Errorf("help%s is wider than 80 columns: %s", name, line)
			}
			help += line + "\n"
		}
		if name != "" { // the first section has the options that all commands share
			help, _, _ = strings.Cut(help, "   --help, -h\n")
			help = strings.TrimSuffix(help, "\nOPTIONS:\n")
		}
		want += fmt.Sprintf("\n## locker%s\n\n```text\n%s```\n", name, help)
	}
	if *update {
		if err := os.WriteFile(path, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if got, err := os.ReadFile(path); err != nil || string(got) != want {
		t.Errorf("docs/command.md differs from the help texts (%v): run make update", err)
	}
}
