// Package checks implements the conformance suite: the checks, and the code that runs them.
package checks

import "slices"

// allChecks is the table of the whole suite, in the order of reading.
func allChecks() []check {
	return slices.Concat(
		networkChecks, // first of all, that the faults are real
		contractChecks,
		interleaveChecks,
		parameterChecks,
		cleanupChecks,
		exclusionChecks,
		expiryChecks,
		clockChecks,
		lossChecks,
		workChecks,
		restartChecks,
		clusterChecks,
		isolatedChecks,
		lateChecks,
		deadWaiterChecks,
		fencingChecks,
		waitingChecks,
		waitedChecks,
		outageChecks,
		operatorChecks,
		hygieneChecks,
	)
}

// Count returns the number of checks.
func Count() int { return len(allChecks()) }
