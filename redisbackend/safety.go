package redisbackend

// # Why it is safe
//
// It assumes that the server's clock does not jump forward, that nobody revokes or deletes the
// lock, and that one name leads to one primary at a time. If a server loses its data, a holder must
// reach it within its recovery, or have no longer a TTL than that. A server that returns empty needs an
// earlier client to tell it so. Once a key's state is gone, its next token relies on the clock having
// passed the last one.
//
// Each write is one atomic script. A lease's Start is read before its script is sent, also in a batch,
// and the server starts the TTL when the script runs. So the holder's deadline comes before the expiry.
// Checks: conservative-deadline, TestStartPrecedesTheScript.
//
// Every grant, repeated grant, renewal and transfer stores a lease that lasts for its whole TTL,
// rounded up. Redis keeps the key's state for longer. Under a volatile-* eviction policy, a held key
// has no expiry. Checks: TestLeaseLastsItsTTL, TestTransferredLeaseLastsItsTTL,
// TestHeldLocksAreNotEvicted.
//
// The writes, each with its condition and the checks that test it:
//
//   - A grant needs a key on which no unexpired lease excludes the request, and a request that has
//     neither a tombstone nor an expired lease. It stores a token above the previous one, and leaves an
//     expired predecessor a tombstone. Checks: exclusive, readers-exclusion,
//     TestExpiredReaderIsNotRenewedBesideAnother, TestGrantLeavesItsPredecessorATombstone,
//     TestWithdrawalLeavesATombstone, TestExpiredLeaseIsNotRevived, TestTokenExceedsTheLast,
//     TestFirstWaiterNeedsAFreeKey, TestExpiredReaderIsNotGrantedAgainBesideAnother.
//   - A renewal needs an unexpired lease with the request's ID, and never shortens it. Checks:
//     TestOnlyTheHolderRenewsAndReleases, TestExpiredLeaseIsNotRevived,
//     TestExpiredReaderIsNotRenewedBesideAnother, TestSetWithoutItsGroup,
//     TestLateRenewalDoesNotShortenALease.
//   - A release frees only a lease with the request's ID, and leaves a tombstone. Checks:
//     readers-release, TestOnlyTheHolderRenewsAndReleases, TestReleaseLeavesATombstone.
//   - A handoff is a release that grants the lock to the first waiter, for its whole TTL and with the next
//     token. It needs an offer from a poll within the last 20 ms, at which the server was not recovering,
//     and a waiter that is still queued and subscribed. Its lease is not revived once the waiter has claimed it.
//     Checks: TestHandoffNeedsNoRequest, TestHandoffConditions, TestRecoveringServerHandsNothingOver,
//     TestLostNoticeOfAHandoff, TestClaimedHandoffIsNotRevived.
//   - A waiter accepts the notice of a handoff only if it names its latest poll, and counts from when that was
//     sent. Others must have vouched for the primary at that time, and no replicas may be required.
//     Otherwise the waiter polls, as it does if a tenth of the TTL has passed or its hold is timed. Checks:
//     TestHandoffCountsFromThePoll, TestNoticeForAnotherPollIsIgnored, TestHandoffNeedsAWitness,
//     TestLateNoticeIsConfirmed, TestRequestsThatTakeNoHandoff.
//   - Readers share one lease, which ends with that of the last. No call for one reader shortens
//     another's. Their set counts only while the state names its group, and a new group empties it. A
//     group that has lost its set excludes everybody. Checks: TestGroupLastsAsLongAsItsLastReader,
//     TestReaderOfAFormerGroupHoldsNothing, TestReadersWithoutTheirSet.
//   - A withdrawal is a release that also leaves the queue. Its tombstone stops a late copy of the
//     request for two minutes. A server that is out of memory may store none, and a copy can then lock
//     the key for one TTL. Checks: TestWithdrawalLeavesTheQueue, TestWithdrawalLeavesATombstone.
//   - A transfer needs the holder's ID and token, and a receiver without a tombstone. It replaces the ID,
//     so the key is never free, and leaves the former holder a tombstone. One that revokes the lock never
//     shortens the lease. Checks: transfer-once, transfer, TestTransferNeedsALeaseAndLeavesATombstone,
//     TestRevocationDoesNotShortenTheLease.
//   - A repeated transfer needs the end of the lease that it has just read, so a late copy changes
//     nothing. It never shortens a lease that a call has returned. Checks:
//     TestLateTransferChangesNothing, TestRepeatedTransferShortensOnlyALeaseThatNobodyHas.
//   - Break needs the holder's ID or token, and leaves it a tombstone. Checks:
//     TestBreakNeedsTheTokenAndLeavesATombstone.
//   - Forget and the clean-up set the state's expiry only if the key is free. The clean-up deletes a
//     set of readers only if they no longer hold the key. Checks: TestCleanUpSparesAHeldKey.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. Checks: record-fence.
//
// Calls share a command only if they have the same script. Each has its own reply, and a renewal counts
// only if that reply is a success. Checks: TestOnlyCallsOfOneScriptShareIt, TestExtendBatch.
//
// With [Options.Replicas], a grant, a renewal, a transfer or a write of a record counts only once that
// many replicas have confirmed it. The same goes for readers, and for a repeated grant. Checks:
// TestWriteNeedsAllOfItsReplicas, TestRecordsNeedThePrimaryAndItsReplicas.
//
// A server that has restarted or was promoted grants nothing, not even to a further reader, until a lease
// with the request's TTL would have ended. It knows of that from its marker, from a client that knew its
// address before it started, or from having rejoined a cluster. One that seems new first waits for
// such clients. Checks: TestRestartGivesNoSecondHolder, TestPromotionGivesNoSecondHolder,
// TestPromotionInAClusterGivesNoSecondHolder, TestRestartInAClusterGivesNoSecondHolder,
// TestRecoveringServerFailsAnImpatientCall, TestLongLeaseIsCheckedWithinARecovery,
// TestCheckOutlastsALoadingServer.
//
// Behind Sentinels and in a cluster, a write counts only if all replicas have confirmed it, or if a majority
// of the Sentinels or primaries has vouched for its primary just before or since. So a replaced primary
// renews nothing that outlasts its successor's recovery. Checks:
// TestPartitionedSentinelPrimaryGivesNoSecondHolder, TestPartitionedClusterPrimaryGivesNoSecondHolder,
// TestOneOfTwoReplicasIsNoWitness, TestReplacedClusterPrimaryIsNotVouchedFor,
// TestFailoverClientNeedsAWitness.
//
// Open refuses a server that evicts keys without an expiry. Checks: TestEvictingServerIsRefused.
//
// A holder whose lock is broken or revoked is told on its channel, which each grant and transfer
// stores. After a gap in its subscription, it asks the server. Checks: TestBreakPublishesTheLoss,
// TestRevocationPublishesTheLoss, TestReceiverLearnsOfABreak, TestBreakWhileNobodyListens.
//
// [Redlock] assumes independent servers that evict no keys, clocks that do not jump forward and that
// differ by less than the quarantine, and that [RedlockOptions.Durable] is set only if every write is
// synced.
//
// A grant or a renewal needs a majority of distinct servers that store its TTL. Its Start is read
// before the first request is sent. Any two majorities share a server, so two leases cannot be valid at
// once. A renewal that a majority refuses is a loss. Checks: conservative-deadline,
// TestRedlockMinorityNeitherGrantsNorRenews, TestRedlockStartPrecedesTheVotes,
// TestRepairNeedsAMajority, TestRedlockRefusesWrongServers.
//
// Each server releases, withdraws, breaks and forgets as above. Its other writes are:
//
//   - A mark records since when the server has lost no data, and is the first script on every
//     connection. Until [RedlockOptions.Quarantine] has passed since then, which outlasts the TTL of
//     every grant and renewal by a tenth, the server abstains. With Durable, the mark needs an
//     append-only file. Checks: TestServerWithoutDataAbstains, TestRedlockRestart,
//     TestRedlockPromotedReplica, TestRedlockQuarantineCountsFromTheStart,
//     TestRedlockTTLWithinTheQuarantine, TestRedlockRefusesWrongServers,
//     TestRenewalStaysWithinTheQuarantine.
//   - A vote needs a key that no other request holds there, and a request that is neither late nor
//     over. Its token exceeds the server's last, and the time at which the quarantine ended. A key's
//     state outlasts its token by at least 15 s, so once it has expired, the time 15 s ago stands in
//     for the last token. Checks: TestVoteMeetsAnOrdinaryLock, TestWithdrawalLeavesATombstone,
//     TestReleasedVoteIsNotRestored, TestExpiredLeaseIsNotRevived, TestLateVoteRequestIsRefused,
//     TestTokenExceedsTheLast, TestVoteExceedsTheEndOfTheQuarantine, TestOldProposalForAForgottenLock.
//   - A raise stores the grant's token with a vote that the request still has. A majority must have
//     that token, so the next grant's exceeds it. Checks: TestRaiseNeedsTheVote,
//     TestRedlockTokensAreWrittenBack, TestGrantNeedsAMajorityWithItsToken.
//   - A renewal needs the request's unexpired vote. Checks: TestOnlyTheHolderRenewsAndReleases,
//     TestExpiredLeaseIsNotRevived.
//   - A yield returns the vote of a failed attempt, unless a later attempt has taken it over. Each
//     attempt has a higher number than the last, whatever the clocks say. Checks:
//     TestYieldReturnsOnlyItsOwnVote, TestLateYieldOfAnExtendedVote, TestEachAttemptHasItsOwnNumber.
//   - A repair copies a lease that a majority has granted or renewed to a server that replied without
//     it, and ends no later than their votes. The server refuses it if it is late, if the request has
//     been released or broken there, if the key is held, or during a quarantine. It never lowers the
//     token. No repair follows a failed renewal, because the lock may have been broken since the last
//     one. Checks: TestRepairNeedsAMajority, TestRepairEndsNoLaterThanTheVotes, TestLateRepair,
//     TestRepairConditions, TestReleasedVoteIsNotRestored, TestServerWithoutDataAbstains,
//     TestFailedRenewalDoesNotReviveABrokenLock.
//   - A break of all votes needs a request that has a majority of them, and goes by its ID. With
//     fewer, it changes nothing, and reports a loss only if the servers that did not reply cannot
//     complete a majority. It distrusts a minority's token, which may be a former holder's. That does
//     not count if a majority has a greater one. While no majority agrees, it counts if it is the
//     greatest, or the time that the request proposed. Checks: TestBreakNeedsAMajority,
//     TestBreakDistrustsAFormerToken.
