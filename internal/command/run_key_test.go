//go:build linux

package command

import (
	"strings"
	"testing"
)

func TestKeyIsRequired(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	for job, want := range map[string]string{
		"-- pwd":                     "--key pwd ",
		"-- echo --password=hunter2": "--key 'echo ARGUMENTS' with its arguments, joined by spaces, for ARGUMENTS",
		"-c 'echo hunter2'":          "--key 'sh -c SCRIPT' with its script for SCRIPT",
	} {
		s := j.start("locker run " + job)
		if s.ends(exitUsage, want); s.out.Len() > 0 || strings.Contains(s.output(), "hunter2") {
			t.Errorf("%s: got %q, want no run and no arguments", job, s.output())
		}
	}
}
