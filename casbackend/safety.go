package casbackend

// # Why it is safe
//
// It assumes that the [Store] keeps its contract and its data, and that nobody revokes the lock. The
// store's clock must not jump forward, or go back behind the token of a record that was pruned or lost.
//
// A Put writes only over the version that it names, and versions never repeat. So at most one of
// several rivals succeeds, and a delayed write cannot replace a later one.
//
// A lease's Start is read before its write is sent: for a grant, a renewal, a batch and a transfer. The
// record is held for a whole TTL from the write, plus the error of a [CoarseClock]. So the holder's
// deadline comes before the expiry. Checks: conservative-deadline, TestStartPrecedesTheWrite,
// TestKeyIsHeldToTheEndOfItsTTL, TestKeyIsHeldThroughTheWholeClockError.
//
// The writes, each with its condition and the checks that test it:
//
//   - A grant writes over a version that it has read as released or expired. Its token is the store's
//     time in microseconds, or the previous token plus one if that is greater. Checks: exclusive,
//     restart-without-data, TestWriteNeedsTheVersionThatWasRead, TestCoarseClockNeverEndsLeaseEarly,
//     TestPrunerKeepsTokenThatIsAheadOfClock, TestKeyIsHeldToTheEndOfItsTTL.
//   - A repeated request rewrites its own lease if that has not expired, and keeps its token. Checks:
//     exclusive, TestRepeatedRequestKeepsOnlyAnUnexpiredLease, TestStartPrecedesTheWrite.
//   - On a [Pruner], a missing record is first created as free, and then read. Checks:
//     TestDelayedCreateGrantsNothing, TestTokenIsReadAfterCreate.
//   - A renewal writes over a version that it knows to be the holder's, and reads it again once Start +
//     TTL has passed. A [Renewer] instead needs a record that still has the lease's ID, token and TTL,
//     and has not expired. That is the Store's duty, and a lease that it skips does not count as
//     renewed. Nor does any lease of a batch that has failed. Checks: transfer,
//     TestWriteNeedsTheVersionThatWasRead, TestFormerHolderCannotWrite,
//     TestRepeatedRequestKeepsOnlyAnUnexpiredLease, TestExpiredLeaseIsNotRevived,
//     TestStartPrecedesTheWrite, TestEachLeaseOfABatchNeedsItsOwnWrite.
//   - A release and Break also write over a version that they know to be the holder's. The free record
//     keeps the token. Checks: break, TestWriteNeedsTheVersionThatWasRead, TestFormerHolderCannotWrite,
//     TestFreeRecordKeepsItsToken.
//   - So does a transfer. It keeps the token, so the key is never free, and the sender's late writes
//     fail. Its Backend does not grant the sender's request again. Checks: transfer-once, transfer,
//     TestWriteNeedsTheVersionThatWasRead, TestExpiredLeaseIsNotRevived,
//     TestSendersRequestIsNotGrantedAgain.
//   - A transfer that revokes the lock, as locker break does, never shortens the lease. Nor does
//     a repeat, once a call has returned the lease. Checks: TestRevocationDoesNotShortenTheLease,
//     TestRepeatedTransferShortensOnlyALeaseThatNobodyHas.
//   - A withdrawal starts no more writes for a request, and gives the record a new version, so that one
//     in flight fails. A free key, or one that the request holds, is written as released, with the next
//     token. A transfer's sender keeps the time that it has left. Any other holder is left alone.
//     Checks: acquire-is-idempotent, transfer-faults, TestCleanUpDefeatsWriteInFlight,
//     TestCleanUpUndoesWriteThatOvertakesIt, TestWriteNeedsTheVersionThatWasRead,
//     TestWithdrawalKeepsTokensIncreasing, TestWithdrawalStopsATransferAndKeepsTheSender,
//     TestWithdrawalSparesAnotherHolder.
//   - The clean-up and Forget delete a free record by its version, once a [Deleter]'s floor covers its
//     token or a [Pruner]'s clock has passed it. The clean-up keeps a record for longer than a read and
//     its write may take, so a rival's record cannot come and go during an attempt that succeeds.
//     Checks: TestLateCreateFailsAfterDeletion, TestTokensSurviveDeletionAndClockSetBack,
//     TestCleanUpKeepsARecordForLongerThanAnAttempt, TestSlowAttemptIsNotAGrant,
//     TestPrunerKeepsTokenThatIsAheadOfClock, TestCleanUpSparesARetakenKey, TestBrokenOptionalMethods,
//     TestForget, TestWriteNeedsTheVersionThatWasRead.
//   - Waiters' notices, and jobs' records unless the Store keeps those itself, are written under
//     reserved keys, which no lock can have. Checks: TestNoticesAndRecordsHaveReservedKeys.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. Checks: TestRecords.
//
// Turns and pauses are in internal/fairness, which cannot write a lock's record. Package sqlbackend
// describes the grant in one step that only its PostgreSQL and MariaDB tables have.
