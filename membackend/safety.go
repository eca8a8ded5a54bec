package membackend

// # Why it is safe
//
// It assumes that all users share one Store, because a new one starts again at token 1, and that nobody
// revokes the lock.
//
// One mutex guards every write. The Store and the holder time a lease on the same clock. Nothing is
// sent, and a lease's Start is the very reading from which the Store counts. So the holder's deadline
// comes before the expiry. Checks: conservative-deadline.
//
// The writes, each with its condition and the checks that test it:
//
//   - A grant needs a key without a holder, or only readers among the holders and the request. Its
//     token comes from one counter. Checks: exclusive, TestReleaseAdmitsOneWriter, readers-exclusion,
//     tokens-increase.
//   - A renewal needs an unexpired lease with the request's ID. Checks: late-extend,
//     TestRenewalDoesNotRelyOnTheExpiryTimer.
//   - A release or a withdrawal removes only the request with its ID, which is not granted again.
//     Checks: late-release, readers-release, acquire-is-idempotent, TestWithdrawnRequestIsNotGranted,
//     TestWithdrawalKeepsOtherWaiters.
//   - An expiry removes a lease whose TTL has passed since its last renewal. Checks: no-heartbeat,
//     heartbeat-holds.
//   - A transfer needs a writer's ID and token. It replaces the ID, so the key is never free. A repeat
//     never shortens the lease. Checks: transfer-once, transfer,
//     TestRepeatedTransferDoesNotShortenTheLease.
//   - Break needs the holder's token. Checks: break.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. Checks: record-fence.
