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
// The backend follows the protocol of package casbackend, and every statement is its own transaction.
//
// A grant writes a key's row only if its lease has ended and its version is still the one that was
// read. The primary key lets only one rival insert a missing row. On PostgreSQL one statement does
// both the read and the write. A release, a transfer and Break also write only over a version that they
// know. A renewal ignores the version: it writes only a row that still has its request ID, token and
// TTL, and has not expired. The database starts each TTL after the request was sent, so the holder's
// deadline comes before the expiry.
//
// A request whose outcome is unknown is withdrawn: its row gets a new version, so a write that is
// still in flight fails. A PostgreSQL grant in flight may not have read the version yet, so it is first
// barred, by raising the floor to a number that the statement carries.
//
// Each token exceeds the one in the row. Before rows are deleted, the floor is raised to cover their
// tokens, and a new row must exceed it. A row is kept for twice as long as an attempt may take, so a
// rival's row cannot come and go during an attempt that succeeds. Tokens are ordered only within a key.
//
// On PostgreSQL, grants or releases of different keys share a statement if they would otherwise wait
// for a connection. A single grant and a group have the same SQL but for the list of requests. Grouped
// releases have a statement of their own, with the same conditions. Every condition applies to each row.
// If a group's outcome is unknown, so is that of each member, which is then read, repeated or withdrawn
// like a single call. If members leave a group of grants before its reply, the group releases their rows
// together, each over the version that it has written. Those members never see their grants.
//
// Groups cannot deadlock. A group of releases waits for no row. A group of grants waits only for rows
// that were missing when it read, in key order, and for at most 100 ms each.
//
// A server can be demoted, and an application can change its own pool's sessions, at any time. So
// every read of a lock checks that the server is the writable primary, and every write has a condition.
// On MySQL, the server must not be read-only, and the session must commit and replicate the write.
// PostgreSQL rejects a standby's writes itself, and there the condition restores a synchronous_commit
// that the session has lowered.
//
// All this assumes one primary that loses no commit in a crash or a failover, that its clock does not
// jump forward, and that nobody revokes the lock. Tokens also follow that clock, so they increase after
// a loss of data unless it is set back.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md
package sqlbackend
