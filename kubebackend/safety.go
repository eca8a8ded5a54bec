package kubebackend

// # Why it is safe
//
// It assumes that the cluster keeps its data, and that nobody revokes the lock or edits its Lease. The
// API servers' clocks must agree within [Options.ClockSkew], and must not jump forward or go back
// behind a deleted token.
//
// The backend follows the protocol of [casbackend]. Only the API servers' clocks decide expiry. They
// report whole seconds, so a Lease counts as held for one second plus ClockSkew after its TTL, which is
// past the holder's deadline. Checks: storetest/coarse-clock, TestClockSkewDelaysExpiry.
//
// Package casbackend decides what to write, and has the checks for that. It reads a lease's Start
// before the request is sent, which conservative-deadline checks. A create grants nothing. A grant
// needs a released or expired lease, and its token exceeds the last and is at least the server's time.
// A delete needs a free key whose token that time has passed.
//
// The writes, each with its condition on the server and the checks that test it:
//
//   - A create needs a missing Lease. Checks: storetest/compare.
//   - An update needs the Lease's UID and resourceVersion. Without the UID, it would create a deleted
//     Lease again. A grant and a withdrawal name those that they have read. A renewal, a release, a
//     transfer and Break name those that they know to be the holder's. Checks: storetest/compare,
//     storetest/prune.
//   - A delete needs the Lease's resourceVersion. It also needs its UID, which is a second line of
//     defense: a resourceVersion repeats only if the cluster loses data. Checks: storetest/prune,
//     TestDeleteNamesTheUID.
//
// What those writes rely on:
//
//   - A Lease's age runs from the server's time of this package's last write to the reply's Date.
//     Without managedFields, it runs from the writer's estimate of that time. All pages of a list have
//     the Date of the first. Checks: TestAgeComesFromTheServer, TestExpiryWithoutManagedFields,
//     TestLaterPagesKeepTheTimeOfTheFirst.
//   - A read bypasses the server's cache. Its reply needs a Date, and either the key's own record or
//     the API server's word that the Lease is missing. Checks: TestReadBypassesTheServersCache,
//     TestUnusableReplyIsNotAFreeKey.
//   - A write has a nonce, because the server ignores one that changes nothing. It is sent once, since
//     a repeat could conflict with it. A reply that cannot be decoded does not confirm it, and a 5xx
//     does not refuse it. Checks: TestEveryWriteChangesTheLease, TestPutIsSentOnce,
//     TestProxysPageConfirmsNoWrite, TestErrorReplies.
