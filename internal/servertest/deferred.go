package servertest

import (
	"errors"
	"os"
	"regexp"
	"strings"
)

// CI runs each test in only one tier. Its standard tier lists the tests that it defers, wholly or in part,
// in the file that LOCKER_TEST_DEFERRED names. Its long tier then passes that list to -run, and sets
// LOCKER_TEST_LONG=deferred.

func runsOnlyDeferred() bool { return os.Getenv("LOCKER_TEST_LONG") == "deferred" }

// patternOf returns a pattern for -run that selects a test. It ignores the levels below the first subtest.
func patternOf(test string) string {
	levels := strings.Split(test, "/")
	levels = levels[:min(len(levels), 2)]
	for i, name := range levels {
		levels[i] = "^" + regexp.QuoteMeta(name) + "$"
	}
	return strings.Join(levels, "/")
}

// noteDeferred adds a pattern to the list, if there is one.
func noteDeferred(pattern string) error {
	path := os.Getenv("LOCKER_TEST_DEFERRED")
	if path == "" {
		return nil
	}
	list, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600) //nolint:gosec // CI names the file
	if err != nil {
		return err
	}
	_, err = list.WriteString(pattern + "\n")
	return errors.Join(err, list.Close())
}
