//go:build linux

package command

import (
	"strings"
	"testing"
)

// Each of these command lines would run a second copy of its job, or run it for the wrong period.
func TestMistakesAreRefused(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	j.prints("locker acquire --key t --hold 1h >ticket", 0, "")
	for script, want := range map[string]string{
		`locker run --key a --key b echo ran`:      "--extra-key",
		`locker acquire --key a --key b --hold 1h`: "--key is repeated",

		`locker run --key $UNSET -ns echo ran`:       "write --key=-ns",
		`locker run --key k --holder -nE=0 echo ran`: "write --holder=-nE=0",

		`locker run echo ran --key k`:                           "--key would go to the job",
		`locker run --key k echo ran --once-per day`:            "--once-per would go to the job",
		`locker run --key k echo ran --no-wait`:                 "--no-wait would go to the job",
		`locker run --key k echo ran --permits 2`:               "--permits would go to the job",
		`locker run --key k echo ran -min-hold=1m`:              "--min-hold would go to the job",
		`locker run --key k echo ran --url=redis://:secret@db1`: "--url would go to the job",

		`LOCKER_TICKET= locker run --key t -n echo ran`:                      "LOCKER_TICKET is empty",
		`LOCKER_TICKET="'$(cat ticket)'" locker run --key t -n echo ran`:     "LOCKER_TICKET is malformed",
		`LOCKER_TICKET=$(cut -c 1-20 ticket) locker run --key t -n echo ran`: "LOCKER_TICKET is malformed",

		`locker run --key k --once-per hour --time-zone UTC --period 2020-12-24 echo ran`: "several periods",
		`locker run --key k --once-per month --time-zone UTC --period 2020 echo ran`:      "several periods",

		`locker run --key '"k"' echo ran`:               "remove them",
		`locker run --key "'k'" echo ran`:               "remove them",
		`locker run --key '“k”' echo ran`:               "remove them",
		`locker run --key ' k' echo ran`:                "remove them",
		"locker run --key 'k\r' echo ran":               "remove them",
		"locker run --key k --extra-key 'b\r' echo ran": "remove them",
		`locker acquire --key 'k ' --hold 1h`:           "remove them",
	} {
		s := j.start(script)
		s.ends(exitUsage, want)
		if s.out.Len() > 0 || strings.Count(s.output(), "\n") != 1 || strings.Contains(s.output(), "secret") {
			t.Errorf("%s: got %q, want one message and no run", script, s.output())
		}
	}
}

func TestLookalikesOfMistakesRun(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	for _, args := range []string{
		`--key=-ns true`,
		`--key -new true`,
		`--key --odd true`,
		`--key '"a" and "b"' true`,
		`--key k -- true --once-per day`,
		`--key k true --key id.pem`,
		`--key k /bin/true -n -c --force --wait --timeout 5 --other`,
		`--key 'sh -c true ' -c 'true '`, // the command line as its key
	} {
		j.prints("locker run --verbose "+args+" 2>&1", 0, "")
	}
}

func TestAdviceAfterSeveralPeriods(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	const line = "locker run --key k --once-per day --time-zone Europe/Berlin --period-offset -1h "
	flags := j.advised(line+"--period 2020-12 true", "starting with ")
	flags, _, _ = strings.Cut(flags, " (")
	j.prints(line+flags+printPeriod, 0, "2020-12-01T00:00:00+01:00\n")
}
