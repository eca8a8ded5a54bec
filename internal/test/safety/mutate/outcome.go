package main

import (
	"path"
	"regexp"
	"strings"
)

// outcome is how a test has ended. Only failed catches a mutant.
type outcome string

const (
	passed          outcome = "passed"
	failed          outcome = "failed"
	notCompiled     outcome = "did not compile"
	notRun          outcome = "was skipped, or does not exist"
	crashed         outcome = "panicked or hung"
	failedElsewhere outcome = "did not fail, but its parent or its process did"
)

// result is an outcome with its evidence.
type result struct {
	outcome outcome
	output  string
}

var crash = regexp.MustCompile(`(?m)^(panic|fatal error): `)

// outcomeOf finds a test's outcome in the verbose output of its binary.
func outcomeOf(test, output string, succeeded bool) outcome {
	switch {
	case crash.MatchString(output):
		return crashed
	case strings.Contains(output, "--- FAIL: "+test+" ("):
		return failed
	case !succeeded && strings.Contains(output, ": "+path.Base(test)+" failed after "):
		return failed // the conformance suite runs a part of some checks before it starts any subtest
	case !succeeded:
		return failedElsewhere
	case strings.Contains(output, "--- PASS: "+test+" ("):
		return passed
	}
	return notRun
}
