package sqlbackend

// # Why it is safe
//
// It assumes one primary that loses no commit in a crash or a failover, that its clock does not jump
// forward, and that nobody revokes the lock. Tokens also follow that clock, so they increase after a
// loss of data unless it is set back.
//
// Read the argument of package [casbackend] first. It decides which version a grant, a release, a
// withdrawal or a transfer may replace, with which token, and how long the clean-up keeps a row.
//
// Each statement commits by itself, and internal/pool says when one is repeated. A key has one row,
// which gets a new random version with every write. The floor is the token of the row with the empty
// key, and only rises.
//
// The holder counts a TTL from its Start, which is read before the statement is sent, also in a batch
// or a group. The database counts it from the statement's start, which every write of a lease stores.
// So the holder's deadline comes before the expiry. Checks: conservative-deadline,
// TestSharedStatements, TestPostgres.
//
// All sessions use the same table and the same time, whatever their search path, current database or
// time zone. New refuses a table that it finds to lack a unique key. Checks: TestMariaDB, TestPostgres,
// TestMySQLSettings, TestTableWithoutItsKey.
//
// The writes, each with its condition and the checks that test it:
//
//   - An update writes only over the version that it names, and gives the row a new one. If the row is
//     locked, it may write nothing instead. Grants of existing rows, releases, withdrawals, transfers
//     and Break are all such updates. Checks: storetest/compare, storetest/versions,
//     TestSharedStatements.
//   - An insert creates a missing row only with a token above the floor. The primary key admits one
//     rival. Checks: storetest/floor, storetest/compare.
//   - On MySQL, an insert that has met a deadlock creates the floor's row with token 0, if it is
//     missing. That leaves the floor as it was. Checks: TestCreateFloorKeepsTheFloor.
//   - On PostgreSQL, one statement reads and grants. It needs a row that is missing or whose lease has
//     ended, and writes only over what it has read. Its token exceeds the row's. It also carries a
//     stamp, and writes only while the floor is below it. It is not sent for a request that has ended.
//     [grant.sql] shows the statement, and a grant that is barred. Checks: acquire-is-idempotent,
//     TestGroups, TestGrantNeedsTheVersionThatItHasRead, TestLateGrantIsBarred, TestPostgres.
//   - On MariaDB, one upsert reads and grants. It locks the row, and writes it only if it is missing or
//     its lease has ended. Its token exceeds the row's, or else the floor. It has a stamp too, and keeps
//     the floor's row locked until it commits, so no bar or clean-up passes it. It is not used on Galera,
//     where that lock covers one node, or where a replica would run it again. Checks: TestUpsert,
//     TestServersWithoutUpsert.
//   - A bar raises the floor to the stamp of such a statement that has had no reply, because it may not
//     have read the version yet. It precedes another attempt, a release, a withdrawal and a transfer.
//     If it changes no row, it reads the floor back. Checks: TestLateGrantIsBarred,
//     TestEndOfARequestBarsItsGrants, TestUpsert.
//   - A renewal ignores the version, and writes a new one. It needs a row that still has its request
//     ID, token and TTL, and has not expired. A row that its batch has skipped does not count as
//     renewed. It never moves the row's time back, because it may have waited while a later renewal
//     passed it. Checks: TestRenewalNeedsTheSameUnexpiredLease, TestPostgres, TestMariaDB.
//   - The clean-up raises the floor to cover the tokens of unused rows, reads it back, and deletes them
//     by their versions. Checks: storetest/floor, storetest/expired, storetest/delete,
//     TestRowsStayUnlessTheFloorHasRisen.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. PostgreSQL's statements are those of package
//     pgbackend. Checks: record-fence.
//
// Requests for different keys share a statement if they would otherwise wait for a connection. Every
// condition applies to each row:
//
//   - A group of releases needs the old version of each row, and keeps its token. A holder's release
//     also frees a row that still has its request ID and token, and has not expired. That is the same
//     lease after a renewal: a transfer or a safe revocation changes the ID, and a later grant has a
//     greater token. On MySQL and MariaDB the group writes all of its rows or none, so that its row count
//     gives each member a true result. Checks: TestGroups, TestSharedStatements, TestPostgres.
//   - A group of renewals is one batch, and gives each member the results of its own leases. Checks:
//     TestRenewalGroups.
//   - On MySQL and MariaDB, a group of reads gives each member its own row, or else the floor. Checks:
//     TestSharedStatements.
//   - On MariaDB, a group of inserts writes nothing if one of its rows exists, or if the floor has
//     reached its lowest token. Checks: TestSharedStatements.
//   - A group that has granted keys to members that left before its reply releases those rows, with
//     their tokens. Those members never see their grants. They are still withdrawn if the reply takes
//     another 3 s, if that release fails, or if an earlier call with their ID holds the key. Checks:
//     TestGroups, TestSharedStatements, TestDepartedRepeatIsStillWithdrawn.
//   - If a group's statement fails, the rows that it has returned do not count. If its outcome is
//     unknown, each member is read, repeated or withdrawn like a single call. A release then reports a
//     loss if its row cannot be a successor's. Checks: TestGroups, TestSharedStatements.
//   - Groups cannot deadlock. Only PostgreSQL's grants wait for rows: for those that were missing, in
//     key order, and for at most 100 ms each. Checks: TestGroups, TestSharedStatements.
//
// With synchronous replication, the primary has each commit before a replica does:
//
//   - A read can see such a commit. So a grant or a claim whose reply was lost counts only once the server
//     has acknowledged another write that changes its row. Checks: TestCommitThatNoReplicaHas.
//   - A canceled wait for PostgreSQL's standby ends in success. That counts as a lost reply if the backend
//     has given up the statement, or sees the server's warning. It sees none on the application's pool,
//     with client_min_messages=error, or after MariaDB's KILL QUERY, which has the same effect. So nobody
//     else may cancel a wait there. Checks: TestCanceledWaitForStandby.
//
// A server can be demoted, and an application can change its own pool's sessions, at any time:
//
//   - Every read of a lock checks that the server is the writable primary. Checks:
//     TestReadsLeaveAFencedPrimary, TestSharedStatements.
//   - PostgreSQL rejects a standby's writes itself. A write restores a synchronous_commit that the
//     session has lowered. It always waits for the disk, and for a standby that only the role, the
//     database or the client skips. Checks: TestPostgresSettings,
//     TestWritesSurviveACrashWithoutSynchronousCommit, TestWritesWaitForAStandbyThatTheRoleSkips.
//   - On MySQL and MariaDB, every write has the condition that the server is not read-only, and that
//     the session commits and replicates it. MySQL needs an earlier statement to find an open
//     transaction. Checks: TestEveryMySQLWriteChecksItsSession, TestSharedStatements.
//   - With binlog_format=STATEMENT, an earlier statement checks all that instead. So a privileged
//     account can still write to a server that becomes read-only in between. Checks:
//     TestStatementBasedReplication.
//
// [grant.sql]: https://github.com/locker/locker/blob/main/sqlbackend/testdata/grant.sql
