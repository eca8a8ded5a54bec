package repo_test

import (
	"regexp"
	"strings"
	"testing"
)

// With the default TTL, a server's pause of a few seconds ends a job. The command's recipes also set
// --grace, which would otherwise grow with the TTL and use up the time that a scheduler allows for a stop.
func TestLongJobRecipesRaiseTheTTL(t *testing.T) {
	for _, file := range []string{"docs/jobs.md", "docs/kubernetes.md", "docs/command.md", "examples/recipes/schedule.go"} {
		text := strings.ReplaceAll(readFiles(t, file), ",", "") // as in YAML's lists
		limits := regexp.MustCompile(`--max-hold \d|WithMaxHold\(\d`).FindAllString(text, -1)
		raised := strings.Count(text, "--ttl 1m --grace 5s") + strings.Count(text, "WithTTL(time.Minute)")
		if len(limits) == 0 || raised < len(limits) {
			t.Errorf("%s has %d recipes for long jobs, and %d raise the TTL", file, len(limits), raised)
		}
	}
}
