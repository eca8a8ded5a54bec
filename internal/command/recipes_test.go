//go:build linux

package command

import (
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// schedulerRecipes returns the command line of each scheduler's recipe in the manual.
func schedulerRecipes(t *testing.T) map[string]string {
	t.Helper()
	between := func(heading, from, to string) string {
		_, text, _ := strings.Cut(recipe(t, "jobs.md", heading), from)
		text, _, _ = strings.Cut(text, to)
		return text
	}
	_, cron, _ := strings.Cut(recipe(t, "guide.md", "A nightly backup"), "* * * ")
	return map[string]string{
		"cron":    strings.ReplaceAll(strings.TrimSpace(cron), "backup", "report"),
		"systemd": between("systemd", "ExecStart=/usr/local/bin/", "\nKillMode="),
		"CronJob": strings.NewReplacer(",", "", "\n", "").Replace(between("CronJob", "command: [", "]")),
	}
}

// awayFromBoundary waits if the day of the recipes is about to change, in Berlin or in UTC.
func awayFromBoundary() {
	if left := time.Until(time.Now().Truncate(time.Hour).Add(time.Hour)); left < time.Minute {
		time.Sleep(left + time.Second)
	}
}

// The first start fails, the second is killed, the third takes over, and the fourth has nothing to do.
func TestSchedulerRecipes(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, line := range schedulerRecipes(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			awayFromBoundary()
			j := newRecorded(t)
			j.write("report", `#!/bin/sh
				mkdir failed 2>/dev/null && exit 9
				[ -e pid ] || { echo $$ >pid; exec sleep 20; }
				echo report`)
			line := "PATH=$PWD:$PATH; exec " + line + " 2>&1"
			j.prints(line, 9, "")
			killed := j.start(strings.Replace(line, "--ttl 1m", "--ttl 10s", 1)) // the next start waits that long
			j.await("pid")
			signalTo(t, killed.Process.Pid, syscall.SIGKILL)
			j.prints(line, 0, "report\n")
			j.prints(line, 0, "")
		})
	}
}

// The import fails on page 4. Its retry resumes there, and the next day starts with page 1.
func TestImportRecipe(t *testing.T) {
	t.Parallel()
	awayFromBoundary()
	j := newRecorded(t)
	j.write("import.sh", recipe(t, "jobs.md", "Checkpoints"))
	j.write("import-page", "#!/bin/sh\necho $1; printf $1 >>imported; [ $1 != \"$BAD\" ]")
	today := strings.TrimSpace(recipe(t, "jobs.md", "Recovery"))
	on := func(date string) string { return strings.Replace(today, " -- ", " --period "+date+" -- ", 1) }
	const pages = "; cat imported; rm imported; echo; for day in pages/*; do echo $(cat $day/*); done; ls tmp"

	j.prints("export BAD=4; "+on("2020-01-01"), 1, "")
	j.prints(on("2020-01-01")+pages, 0, "123445\n1 2 3 4 5\n")
	j.prints("export BAD=4; "+on("2020-01-02"), 1, "")
	j.prints(today+pages, 0, "123412345\n1 2 3 4 5\n1 2 3\n1 2 3 4 5\n")
}

// The first run is under sh, which ignores the first line. The retry is on a host without its pages.
func TestImportRecipeWithoutItsOutput(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.write("import.sh", recipe(t, "jobs.md", "Checkpoints"))
	j.write("import-page", "#!/bin/sh\nprintf $1; [ $1 != \"$BAD\" ]")
	const line = "locker run --key k --period 1 sh import.sh"
	j.prints("BAD=4 "+line, 1, "")
	j.prints("rm -r pages; "+line+" && cat pages/1/*", 0, "12345")
}

func TestRecipesStopAHungJob(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, line := range schedulerRecipes(t) {
		j := newRecorded(t)
		j.write("report", "#!/bin/sh\nexec sleep 20")
		j.start("PATH=$PWD:$PATH; "+strings.Replace(line, "50m", "1s", 1)).ends(exitLost, "max hold")
	}
}

func TestStuckLockRecipe(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	locks := lockFolder(t)
	b := backend{t, "file", "file://" + locks, "report"}
	holder := b.hold("--ttl", "9s")
	s := shell(t, locks, strings.Replace(recipe(t, "operating.md", "When a lock is stuck"), "42", b.token()+" --yes", 1))
	s.ends(0, "is alive\nrevoked")
	holder.ends(exitLost, "")
}

func TestBackfillRecipe(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.write("report", "#!/bin/sh\necho $LOCKER_PERIOD")
	forced := "PATH=$PWD:$PATH; " + strings.TrimSpace(recipe(t, "jobs.md", "Backfills and reruns"))
	plain := strings.Replace(forced, "--force", "-E 0 --done-exit-code 3", 1)
	next := strings.Replace(plain, "12-24", "12-25", 1)

	j.prints(next, 0, "2026-12-25T00:00:00+01:00\n")
	j.start(plain).ends(0, "may never have run")
	j.prints(forced, 0, "2026-12-24T00:00:00+01:00\n")
	j.start(plain).ends(3, "has succeeded")
	j.start(next).ends(3, "has succeeded")
	j.start(recipe(t, "jobs.md", "Monitoring")).ends(0, "succeeded")
}
