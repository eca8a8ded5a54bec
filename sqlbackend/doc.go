// Package sqlbackend keeps locks as rows of one table in PostgreSQL, MySQL or MariaDB.
//
// It needs no session state, so it works behind a transaction pooler, and a lock survives a lost
// connection or a restart of a durable server. Waiters poll and are not served in order. These locks
// and the advisory locks of package pgbackend do not exclude each other.
//
// [New] takes a *sql.DB, and this package imports no driver. [GuardedTx] runs a transaction that the
// database rejects if a later holder of the lock has written.
//
// # Example
//
//	client, err := locker.Open(ctx, "postgres+table://app@db1/app")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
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
// # Assumptions
//
// The backend assumes one primary that loses no commit in a crash or a failover, that its clock does not
// jump forward, and that nobody revokes the lock. Tokens also follow that clock, so they increase after
// a loss of data unless it is set back.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [manual]: https://github.com/locker/locker/blob/main/docs/sql.md
// [safety.go]: https://github.com/locker/locker/blob/main/sqlbackend/safety.go
package sqlbackend
