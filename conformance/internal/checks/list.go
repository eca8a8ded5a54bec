// Package checks implements the conformance suite: the checks, and the code that runs them.
package checks

import "slices"

// allChecks returns the whole suite.
func allChecks() []check {
	return slices.Concat(
		networkChecks,
		contractChecks,
		disturbedChecks(),
		aftermathChecks,
		interleaveChecks,
		parameterChecks,
		agingChecks,
		cleanupChecks,
		interruptionChecks,
		batchChecks,
		exclusionChecks,
		expiryChecks,
		clockChecks,
		serverClockChecks,
		lossChecks,
		workChecks,
		refusedWriteChecks,
		restartChecks,
		clusterChecks,
		isolatedChecks,
		lateChecks,
		deadWaiterChecks,
		fencingChecks,
		waitingChecks,
		waitedChecks,
		readerChecks,
		outageChecks,
		operatorChecks,
		recordChecks,
		transferChecks,
		hygieneChecks,
		loadChecks,
		routineChecks,
	)
}

// Count returns the number of checks.
func Count() int { return len(allChecks()) }
