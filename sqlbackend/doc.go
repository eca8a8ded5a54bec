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
// The backend follows the protocol of package casbackend. A grant writes a key's row only if its
// lease has ended and its version is still the one that was read. The primary key lets only one
// rival insert a missing row. The database starts the TTL after the request was sent, so the
// holder's deadline comes before the expiry. Each token exceeds the one in the row. Before rows are
// deleted, a floor is raised to cover their tokens, and a new row must exceed it. This assumes one
// primary that loses no commit in a crash or a failover, that its clock does not jump forward, and
// that nobody revokes the lock. Tokens also follow that clock, so they increase after a loss of
// data unless it is set back.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md
package sqlbackend
