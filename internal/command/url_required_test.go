//go:build linux

package command

import "testing"

func TestURLIsRequired(t *testing.T) {
	t.Parallel()
	j := newRecorded(t)
	for _, args := range []string{"show k", "show --url= k", "status k", "check --review"} {
		for _, loseURL := range []string{"unset LOCKER_URL; ", "LOCKER_URL= "} {
			j.start(loseURL+"locker "+args).ends(exitUsage, "--url file:")
		}
	}
	j.prints("locker run --url= --key k echo ran 2>&1", 0, "ran\n")
}
