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
		retakeChecks,
		cleanupChecks,
		interruptionChecks,
		batchChecks,
		exclusionChecks,
		expiryChecks,
		clockChecks,
		serverClockChecks,
		lossChecks,
		slowRenewalChecks,
		workChecks,
		// The hooks of a running server come first, because a harness's own connection to it may not
		// survive a restart.
		resumeChecks(serverStall),
		refusedWriteChecks,
		resumeChecks(serverRestart),
		staleLeaseChecks,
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
		revokedReleaseChecks,
		recordChecks,
		transferChecks,
		hygieneChecks,
		loadChecks,
		routineChecks,
	)
}

// Count returns the number of checks.
func Count() int { return len(allChecks()) }
