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
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md
package sqlbackend
