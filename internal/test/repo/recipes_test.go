package repo_test

import (
	"regexp"
	"strings"
	"testing"
)

// With the default TTL, a server's pause of a few seconds ends a job. The command's recipes also set
// --grace, which would otherwise grow with the TTL and use up the time that a scheduler allows for a stop.
func TestLongJobRecipesRaiseTheTTL(t *testing.T) {
	for _, file := range []string{"docs/guide.md", "docs/jobs.md", "docs/kubernetes.md", "docs/command.md", "examples/recipes/schedule.go"} {
		text := strings.ReplaceAll(readFiles(t, file), ",", "") // as in YAML's lists
		limits := regexp.MustCompile(`--max-hold \d|WithMaxHold\(\d+ ?\* ?time\.(Minute|Hour)`).FindAllString(text, -1)
		raised := strings.Count(text, "--ttl 1m --grace 5s") + strings.Count(text, "WithTTL(time.Minute)")
		if len(limits) == 0 || raised < len(limits) {
			t.Errorf("%s has %d recipes for long jobs, and %d raise the TTL", file, len(limits), raised)
		}
	}
}

// The shell applies what follows "locker run" to a skipped start too. A redirection would then empty the job's
// file, and a step after && would run on every host.
func TestRecipesKeepPipesInsideTheJob(t *testing.T) {
	var (
		codeBlock = regexp.MustCompile("(?s)```.*?```")
		quoted    = regexp.MustCompile(`(?s:-c '.*?')|"[^"\n]*"|'[^'\n]*'`)
		command   = regexp.MustCompile(`locker run (?:.*\\\n)*.*`)
	)
	var lines []string
	for _, block := range codeBlock.FindAllString(readFiles(t, "README.md", "docs/*.md", "docs/internals/*.md"), -1) {
		lines = append(lines, command.FindAllString(quoted.ReplaceAllString(block, "QUOTED"), -1)...)
	}
	if len(lines) == 0 {
		t.Error("found no recipe")
	}
	for _, line := range lines {
		if strings.ContainsAny(line, "|>&;") {
			t.Errorf("a part of this recipe is outside the job: %s", line)
		}
	}
}
