package servertest

import (
	"errors"
	"os"
	"path"
	"regexp"
	"strings"
	"sync"
)

// CI runs each test in only one tier. Its standard tier lists the tests that it defers, wholly or in part,
// in the file that LOCKER_TEST_DEFERRED names. Its long tier then passes that list to -run, and sets
// LOCKER_TEST_LONG=deferred.

func runsOnlyDeferred() bool { return os.Getenv("LOCKER_TEST_LONG") == "deferred" }

// longTests has the names of the tests that have called [Long]. The standard tier has run no part of them.
var longTests sync.Map

// isLongTest reports whether a test, or one of its parents, has called [Long].
func isLongTest(name string) bool {
	for ; name != "."; name = path.Dir(name) {
		if _, ok := longTests.Load(name); ok {
			return true
		}
	}
	return false
}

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
	file := os.Getenv("LOCKER_TEST_DEFERRED")
	if file == "" {
		return nil
	}
	list, err := os.OpenFile(file, os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o600) //nolint:gosec // CI names the file
	if err != nil {
		return err
	}
	_, err = list.WriteString(pattern + "\n")
	return errors.Join(err, list.Close())
}
