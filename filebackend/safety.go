package filebackend

// # Why it is safe
//
// It assumes one kernel, a disk that honors fsync, and that nobody revokes the lock or deletes its
// files. After a deletion, tokens restart at the wall clock, which must have passed the last one.
//
// Every update of a key runs under the same flock(2). Leases expire by the boot clock, which cannot be
// set. A reboot ends the holders along with their locks. Checks: TestGrantNeedsItsFileLocks.
//
// A lease's Start is no later than the reading from which its expiry counts. That is taken before the
// write, however late the holder learns of it. So the holder's deadline comes first. Checks:
// conservative-deadline, TestStartPrecedesTheWrite.
//
// The writes, each with its condition and the checks that test it:
//
//   - A grant, also one to a waiter, needs a key on which no unexpired lease excludes the request.
//     Checks: exclusive, wait-bound, readers-exclusion.
//   - A key's tokens come from one counter, under that same flock. It reserves them in blocks, and
//     syncs each reservation before using it, so a crash can skip tokens but not repeat them. Checks:
//     tokens-increase, TestTokensSurviveRebootWithoutTheClock, TestGrantNeedsItsFileLocks,
//     TestReservationIsSyncedBeforeItsUse.
//   - A renewal needs an unexpired lease with the request's ID. Checks: late-extend,
//     TestExpiredLeaseIsNotRenewed.
//   - A release or a withdrawal removes only the request with its ID, which is not granted again.
//     Checks: late-release, acquire-is-idempotent, TestWithdrawalKeepsOtherWaiters.
//   - A transfer needs a writer's ID and token. It replaces the ID, so the key is never free. A repeat,
//     or one that revokes the lock, never shortens the lease. Checks: transfer-once, transfer,
//     TestRevocationDoesNotShortenTheLease, TestRepeatedTransferDoesNotShortenTheLease.
//   - Break needs the holder's token. Checks: break.
//   - The sweep removes expired leases, and the files of dead processes. It removes a lease by an
//     ordinary update, so its earlier looks at the expiry only save work. Checks: TestSweep.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. Checks: record-fence, TestRecordWaitsForItsFileLock.
//
// # Implementation
//
// Each held lock is a state file that lists the holders and the waiters. A process updates it under
// flock(2) and commits with one rename or unlink, so a killed process leaves either the old state
// or the new one. The releasing process grants the lock to the first waiter and wakes it through a
// file that the waiter watches.
