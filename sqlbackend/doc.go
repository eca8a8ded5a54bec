// Package sqlbackend keeps locks as rows of one table in PostgreSQL, MySQL or MariaDB.
//
// It needs no session state, so it works behind a transaction pooler, and a lock survives a lost
// connection or a restart of a durable server. Waiters poll and are not served in order. These locks
// and the advisory locks of package pgbackend do not exclude each other.
//
// [New] takes a *sql.DB, and this package imports no driver. [Guard] rejects the transaction of a
// writer that has lost its lock.
//
// # URLs
//
// To use locker.Open, import the package for your database:
//
//	import _ "github.com/locker/locker/sqlbackend/postgres" // postgres+table://user:password@host/db
//	import _ "github.com/locker/locker/sqlbackend/mysql"    // mysql://user:password@host/db
//
// The [manual] covers parameters, permissions and pools.
//
// # Why it is safe
//
// It assumes one primary that loses no commit in a crash or a failover, that its clock does not jump
// forward, and that nobody revokes the lock. Tokens also follow that clock, so they increase after a
// loss of data unless it is set back.
//
// Package casbackend drives the writes, and each statement commits by itself. A key has one row, which
// gets a new random version with every write. The floor is the token of the row with the empty key, and
// only rises. The database starts each TTL after the request was sent, so the holder's deadline comes
// before the expiry.
//
// The writes, each with its condition and the checks that test it:
//
//   - A grant updates a row whose lease has ended, over the version that it has read. Its token exceeds
//     the row's. Checks: exclusive, interleaved-takeover, tokens-increase, storetest/compare.
//   - A grant inserts a missing row only with a token above the floor. The primary key admits one
//     rival. Checks: storetest/atomic, storetest/floor.
//   - On MySQL, an insert that has met a deadlock creates the floor's row with token 0, if it is missing.
//     That leaves the floor as it was. Checks: TestCreateFloorKeepsTheFloor.
//   - On PostgreSQL, one statement reads and grants under those conditions. It also carries a stamp,
//     and writes only while the floor is below it. [grant.sql] shows the statement, and a grant that is
//     barred. Checks: exclusive, TestGrantSQL.
//   - A bar raises the floor to the stamp of such a statement that has had no reply, because it may not
//     have read the version yet. It precedes a release, a withdrawal and a transfer. Checks:
//     late-acquire, TestLateGrantIsBarred.
//   - A renewal ignores the version. It needs a row that still has its request ID, token and TTL, and
//     has not expired. Checks: late-extend, no-resurrection, storetest/renew.
//   - A release, a transfer and Break write over a version that they know to be the holder's. A
//     transfer keeps the token, so the key is never free. Checks: late-release, transfer-once,
//     transfer-faults, break.
//   - A withdrawal reads the row, and gives it a new version if the request holds the key or could
//     still get it. A write that is still in flight then fails. Checks: late-acquire,
//     ambiguous-acquire.
//   - A group of grants releases the rows of members that left before its reply, each over the version
//     that the group has written. Those members never see their grants, and need no withdrawal. Checks:
//     TestGroups.
//   - The clean-up raises the floor to cover the tokens of unused rows, reads it back, and deletes them
//     by their versions. A row is kept for twice as long as an attempt may take, so a rival's row
//     cannot come and go during an attempt that succeeds. Checks: retaken-keys, storetest/delete,
//     storetest/floor.
//   - A claim of a job's record only raises its fence. A write needs the fence's token, and a sequence
//     number that is not lower. A deletion is not fenced. Checks: record-fence, record-atomic,
//     record-late-call.
//
// On PostgreSQL, grants or releases of different keys share a statement if they would otherwise wait
// for a connection. Every condition applies to each row. If a group's outcome is unknown, each member
// is read, repeated or withdrawn like a single call. Groups cannot deadlock: releases wait for no row,
// and grants only for rows that were missing, in key order and for at most 100 ms each. Checks:
// TestConformanceInGroups.
//
// A server can be demoted, and an application can change its own pool's sessions, at any time. So every
// read of a lock checks that the server is the writable primary. PostgreSQL rejects a standby's writes
// itself, and a write restores a synchronous_commit that the session has lowered, except one that
// raises the floor. On MySQL, a write has the condition that the server is not read-only, and that the
// session commits and replicates it. With binlog_format=STATEMENT that is an earlier statement instead,
// so a privileged account can still write to a server that becomes read-only in between. Checks:
// server-refuses-writes, TestReadsLeaveAFencedPrimary, TestStatementBasedReplication.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md
// [grant.sql]: https://github.com/locker/locker/blob/main/sqlbackend/testdata/grant.sql
package sqlbackend
