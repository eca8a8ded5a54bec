package job

// # Why it is safe
//
// It assumes a store that keeps the contract of locker.RecordStore and loses no data, and tokens that
// increase. The calls with one token use one store, do not overlap, and all number their writes as
// described here. Fewer than takeoverGap writes in a row go without a reply.
//
// A success is recorded once the store has confirmed it. Other work can run again, even if a call has
// read its success meanwhile, and so can a period after Force or Delete. Delete has no token, so if its
// request is delayed beyond its lock, it erases a later holder's success too. The table
// internal/test/safety/job.txt removes each condition.
//
// A former holder's run cannot change the record:
//
//   - A call needs an exclusive lock on the job's key. It reads the record by claiming it, and writes
//     only with its own token, which the store refuses after a later claim. Checks:
//     TestReaderCannotRunAJob, TestDoLockedRefusesAnotherKeysLock, TestStaleRunChangesNothing.
//   - A run that claims again, to learn which checkpoint was stored, gives up if the record has been
//     deleted. Checks: TestStaleRunDoesNotRestoreADeletedRecord.
//   - A ticket's receiver has the sender's token, so it skips far ahead in the sequence numbers. So
//     does a call that finds a run of its own token still running. A call writes nothing if its lock
//     had ended by the time of its claim, since it could then skip ahead of the receiver. Checks:
//     TestSenderCannotWriteTheReceiversRecord, TestOvertakenRunCannotSave,
//     TestCallWithADetachedLockWritesNothing.
//
// A recorded success is never undone:
//
//   - Each write has a higher number than the one before, confirmed or not. The Lock carries that
//     number to the next call. A Run cannot save after its function has returned. Checks:
//     TestDelayedSaveDoesNotUndoASuccess, TestLateWriteNeverReplacesALaterCalls.
//   - After a handover, nobody knows the last number. The receiver skips all that the sender can have
//     used, and has the store confirm the new one before it sends a change, also in a transaction. So
//     the next receiver starts higher than any change in flight. Checks:
//     TestLateWriteNeverReplacesALaterCalls.
//   - A period runs only if it is later than the last success, and no later one has begun. A backfill
//     does not move the last success back, even if that is ahead of the clock. Only a forced run that
//     repairs a wrong clock or a mistyped date does; see isRepair. A record that cannot be decoded runs
//     nothing. Checks: TestOncePerPeriod, TestBackfillKeepsALaterSuccess,
//     TestBackfillKeepsASuccessAhead, TestBadJobsRunNothing.
//
// Recovery precedes the work:
//
//   - The work starts only once the store has confirmed that it is running and not recovered. It stays
//     unfinished unless it returns nil while the lock is held and its context is not canceled. Checks:
//     TestWorkNeedsARecordedStart, TestEachUnfinishedRunIsRecovered, TestCanceledWorkIsNoSuccess.
//   - After an unfinished run, the work starts only if Recover succeeds. A failed recovery leaves that
//     run on record. Checks: TestRecoveryRepeatsUntilItSucceeds.
//   - No later write stores a checkpoint that was refused or rolled back. A failed Save is undone in
//     memory, and a checkpoint that is in doubt is read again after Recover and after a failure.
//     Checks: TestFailedSaveIsNotStoredLater, TestFailureKeepsTheCommittedCheckpoint.
