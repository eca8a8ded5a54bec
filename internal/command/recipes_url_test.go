//go:build linux

package command

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

var (
	codeBlock = regexp.MustCompile("(?s)```.*?```")
	// A command that connects to a backend, with its continuation lines.
	connectingCommand = regexp.MustCompile(`\blocker (run|acquire|release|show|break|status|reset) (.*\\\n)*.*`)
)

// commandsForSeveralHosts returns the commands in the code blocks of the pages with such recipes.
func commandsForSeveralHosts(t *testing.T) []string {
	t.Helper()
	commands := []string{schedulerRecipes(t)["CronJob"]}
	localDemo := recipe(t, "operating.md", "Try it")
	for _, page := range []string{"guide.md", "jobs.md", "operating.md", "pitfalls.md", "sql.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		servertest.Must(t, err)
		blocks := codeBlock.FindAllString(strings.Replace(string(text), localDemo, "", 1), -1)
		found := connectingCommand.FindAllString(strings.Join(blocks, "\n"), -1)
		if len(found) == 0 {
			t.Errorf("found no command in %s", page)
		}
		commands = append(commands, found...)
	}
	return commands
}

// A recipe that fell back to local files would run its job on every host. One that had the URL among its
// arguments would show the password to ps.
func TestRecipesFailWithoutTheirURL(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key deploy --hold 1m >valid-ticket", 0, "")
	for _, name := range []string{"backup", "import", "import.sh", "migrate", "psql", "report", "roll-out"} {
		j.write(name, "#!/bin/sh\n")
	}
	for _, command := range commandsForSeveralHosts(t) {
		if strings.Contains(command, " --url") { // it would use the printed host
			t.Errorf("the recipe has --url: %s", command)
			continue
		}
		for _, loseURL := range []string{"unset LOCKER_URL", "LOCKER_URL="} {
			s := j.start("PATH=$PWD:$PATH; cp valid-ticket ticket; " + loseURL + "; " + command)
			s.ends(exitUsage, "LOCKER_URL names no backend")
		}
	}
}
