package s3backend

// # Why it is safe
//
// It assumes consistent reads and atomic conditional writes, and with [Options.Cleanup] or Forget,
// atomic conditional deletes. [New] detects a server that ignores the conditions of a write, but cannot
// prove atomicity. Nothing else may revoke a lock or delete its object. The servers' clocks must agree
// within [Options.ClockSkew], and must not jump forward or go back behind a deleted token.
//
// The backend follows the protocol of [casbackend]. A nonce in each body keeps ETags from repeating.
// The server reports whole seconds, so a lock counts as held for one second plus ClockSkew after its
// TTL, which is past the holder's deadline. Checks: storetest/versions, TestOnlyServerClockEndsLease.
//
// Package casbackend decides what to write, and has the checks for that. It reads a lease's Start
// before the request is sent, which conservative-deadline checks. A create grants nothing. A grant
// needs a released or expired lease, and its token exceeds the last and is at least the server's time.
// A delete needs a free key whose token that time has passed.
//
// The writes, each with its condition on the server and the checks that test it:
//
//   - A create needs a missing object, by If-None-Match. Checks: storetest/compare.
//   - A replacement needs the object's ETag, by If-Match. A grant and a withdrawal name the one that
//     they have read. A renewal, a release, a transfer and Break name one that they know to be the
//     holder's. Checks: storetest/compare.
//   - A delete needs the object's ETag, by If-Match. Checks: storetest/prune.
//
// What those writes rely on:
//
//   - No lock is written until the server has passed the probe of each condition, even if the account
//     could only read at first. Another client's proof counts only if it is recent. Checks:
//     TestOpenRejectsServerThatIgnoresConditions, TestReadOnlyAccount,
//     TestThrottledOpenNeedsARecentProof.
//   - An object's age runs from Last-Modified to the reply's Date. A reply without a Date or without a
//     lock record is an error. Checks: TestOnlyServerClockEndsLease, TestUnusableReplyIsNotAFreeKey.
//   - A write is sent once, since the SDK's repeat could conflict with it. Checks: TestPutIsSentOnce.
