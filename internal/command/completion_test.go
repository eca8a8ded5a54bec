//go:build linux

package command

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

func TestCompletion(t *testing.T) {
	t.Parallel()
	bashPath, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("there is no bash to try its completion script")
	}
	script := filepath.Join(t.TempDir(), "completion")
	if err := os.WriteFile(script, run(t, lockFolder(t), "completion", "bash").out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]string{
		"locker help sh":                        "show",
		"locker show key --u":                   "--url",
		"locker --v":                            "--version",
		"locker --url redis : //db r":           "run",
		"locker --url = file : run --max":       "--max-hold",
		"locker --verbose --url file: show --j": "--json",
		"locker r":                              "run",
		"locker run --max":                      "--max-hold",
		"locker completion f":                   "fish",
		"locker run -- bas":                     "bash",
	} {
		words := strings.Fields(line)
		ask := fmt.Sprintf(`. "$0"; COMP_WORDS=(%s); COMP_CWORD=%d; _locker; printf '%%s\n' "${COMPREPLY[@]}"`, line, len(words)-1)
		cmd := exec.CommandContext(t.Context(), bashPath, "-c", ask, script)
		cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
		out, err := cmd.Output()
		if err != nil || !strings.Contains("\n"+string(out), "\n"+want+"\n") {
			t.Errorf("%q is completed by %q (%v), want %q among them", line, out, err, want)
		}
	}
	for shell, says := range map[string]string{"zsh": "#compdef locker", "fish": "complete -c locker"} {
		run(t, lockFolder(t), "completion", shell).ends(0, says)
	}
}

func TestCompletionZsh(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	zsh, err := exec.LookPath("zsh")
	if err != nil {
		t.Skip("there is no zsh to try its completion script")
	}
	locks, folder := lockFolder(t), t.TempDir()
	if err := os.WriteFile(filepath.Join(folder, "_locker"), run(t, locks, "completion", "zsh").out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(program, filepath.Join(folder, "xyzzy")); err != nil { // a command that begins like no other
		t.Fatal(err)
	}
	x := atTerminal(t, locks, zsh, "-f", "-i")
	x.types("PS1='ready> '; fpath=(" + folder + " $fpath); PATH=" + folder + ":" + filepath.Dir(program) + ":$PATH; autoload -Uz compinit; compinit -u -D; echo set''up\n")
	x.expect("setup\r\n")
	for typed, want := range map[string]string{"ru": "run", "--url file: run --mi": "--url file: run --min-hold", "run --max": "run --max-hold", "completion f": "completion fish", "run -- xyz": "run -- xyzzy"} {
		x.types("locker " + typed + "\t")
		x.expect("locker " + want)
		x.types("\x15\n") // not Ctrl-C, which zsh drops while it finishes a completion
		x.expect("ready> ")
	}
}

func TestCompletionFish(t *testing.T) {
	t.Parallel()
	fish, err := exec.LookPath("fish")
	if err != nil {
		t.Skip("there is no fish to try its completion script")
	}
	script := filepath.Join(t.TempDir(), "locker.fish")
	if err := os.WriteFile(script, run(t, lockFolder(t), "completion", "fish").out.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	for typed, want := range map[string]string{"r": "run", "--url file: sh": "show", "--url file: run --mi": "--min-hold", "run --max": "--max-hold", "completion f": "fish", "run --key x -- lock": "locker"} {
		cmd := exec.CommandContext(t.Context(), fish, "--no-config", "-c", "source "+script+"; complete -C 'locker "+typed+"'")
		cmd.Env = append(os.Environ(), "HOME="+t.TempDir(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
		out, err := cmd.Output()
		if err != nil || !strings.Contains("\n"+string(out), "\n"+want+"\t") && !strings.Contains("\n"+string(out), "\n"+want+"\n") {
			t.Errorf("%q is completed by %q (%v), want %q among them", typed, out, err, want)
		}
	}
}
