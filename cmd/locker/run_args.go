package main

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os/exec"
	"slices"
	"strings"
	"syscall"

	"github.com/urfave/cli/v3"

	"github.com/locker/locker/internal/lockurl"
)

// commandLine holds the arguments of run as they were typed. It detects mistakes that parse
// correctly, but would run the wrong program or take the wrong lock.
type commandLine struct {
	cmd   *cli.Command
	flags []string // everything before the child's name, including "--"
	argv  []string
}

func splitCommandLine(cmd *cli.Command) commandLine {
	all := cmd.Root().Args().Tail()
	start := len(all) - cmd.NArg()
	if !slices.Equal(all[start:], cmd.Args().Slice()) {
		start-- // the parser dropped the child's own "--", as in "run rm -- file"
	}
	return commandLine{cmd, all[:start], all[start:]}
}

// lastFlag returns the word before the child's name.
func (c commandLine) lastFlag() string {
	if len(c.flags) == 0 {
		return ""
	}
	return c.flags[len(c.flags)-1]
}

// lookup reports whether word is exactly a flag's name, and whether that flag takes a value.
func (c commandLine) lookup(word string) (isFlag, takesValue bool) {
	name := strings.TrimLeft(word, "-")
	for _, f := range slices.Concat(c.cmd.Flags, c.cmd.Root().Flags) {
		if name != word && slices.Contains(f.Names(), name) {
			_, isBool := f.(*cli.BoolFlag)
			return true, !isBool
		}
	}
	return false, false
}

func (c commandLine) check() error {
	if err := cmp.Or(c.checkValues(), checkSwitch("no-wait", c.flags)); err != nil {
		return err
	}
	afterFlag, _ := c.lookup(c.lastFlag())
	switch {
	case c.cmd.IsSet("command") && len(c.argv) > 0:
		return usagef("-c takes one argument and replaces the command; put the script in quotes")
	case strings.TrimSpace(c.cmd.String("command")) == "" && len(c.argv) == 0:
		return usagef("missing command; write it after --, as in: locker run -- sleep 1")
	case afterFlag && len(c.argv) > 1 && (c.argv[0] == "true" || c.argv[0] == "false"):
		return usagef("%[2]q would run as the command; write %[1]s=%[2]s", c.lastFlag(), c.argv[0])
	}
	return nil
}

// checkValues detects a flag that has consumed the next one, as in "--key $UNSET --no-wait".
func (c commandLine) checkValues() error {
	for i := 1; i < len(c.flags); i++ {
		flag, value := c.flags[i-1], c.flags[i]
		if _, takesValue := c.lookup(flag); !takesValue {
			continue
		}
		name, _, _ := strings.Cut(value, "=")
		if isFlag, _ := c.lookup(name); isFlag || value == "--" {
			return usagef("%[1]s has no value before %[2]s; if that is the value, write %[1]s=%[2]s", flag, value)
		}
		if strings.HasPrefix(value, "--") {
			warn("using %q as the value of %s", value, flag)
		}
	}
	return nil
}

// lookPath finds the child's program. If no "--" precedes it, it may be a misplaced key or URL.
func (c commandLine) lookPath(name string) (string, error) {
	var hint string
	switch {
	case c.lastFlag() == "--" || len(c.argv) < 2:
	case lockurl.LooksLikeURL(name):
		hint = "; did you mean --url " + name + "?"
	case !c.cmd.IsSet("key"):
		hint = "; did you mean --key " + name + "?"
	}
	path, err := exec.LookPath(name)
	if err != nil {
		return "", cannotRun(name, err, hint)
	}
	if c.lastFlag() != "--" && slices.Contains(c.argv, "--") {
		warn("running %q, not the command after -- (put -- before it to confirm)%s", name, hint)
	}
	return path, nil
}

// cannotRun reports why a program did not start, and returns the exit code that a shell would.
func cannotRun(name string, err error, hint string) error {
	code, cause := exitCannotRun, err
	if e, ok := errors.AsType[*exec.Error](err); ok {
		cause = e.Err
	}
	switch {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		code, cause = exitNotFound, errors.New("no such command")
		if _, err := exec.LookPath(name); err == nil {
			cause = errors.New("interpreter not found; check the #! line, which must not end in a carriage return")
		}
	case errors.Is(err, syscall.ENOEXEC):
		cause = fmt.Errorf("%w: a script must begin with #!, as in #!/bin/sh", cause)
	}
	printMessage("%s: %v%s", name, cause, hint)
	return exitError(code)
}
