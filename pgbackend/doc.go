// Package pgbackend implements locks on PostgreSQL 14 or later.
//
// A lock is a session advisory lock, and its TTL is the session's idle_session_timeout. The server
// therefore frees the locks of a client that is dead, frozen or partitioned. Locks share sessions,
// so that can take two TTLs, or the session's longest TTL. A session that ends for another reason,
// such as a broken connection, a restart or a failover, frees its locks at once. Until the holder
// notices, only the fencing token protects its writes: see [GuardedTx].
//
// The backend opens a few connections of its own and shares them among all locks. It works behind
// a pooler in session mode and refuses other modes. [LockTx] also works in transaction mode.
//
// # Example
//
//	client, err := locker.Open(ctx, "postgres://app@db1/app")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URLs
//
// Importing the package registers the schemes postgres and postgresql with [locker.Open]:
//
//	postgres://user:password@host:5432/database?sslmode=verify-full
//	postgres://host1,host2:5433/database?prefix=app:
//	postgres:///database?host=/run/postgresql
//
// The parameters prefix, sequence, ddl, waiters, max_conns, max_locks and listen set the [Options].
// pgx handles the other parameters and the PG environment variables. Programs that already use pgx
// can call [New] or [NewFromPool] instead.
//
// By default, connect_timeout is 5 s, and with several hosts target_session_attrs is read-write.
// The timeout applies to each host. For 30 s after passing a silent one, new sessions start at the host
// that replied. GSSAPI encryption is not supported. The parameters of pools and frameworks are ignored.
// Any other parameter is sent to the server as a setting, but the backend overrides timeouts, isolation
// and encoding on its own sessions.
//
// # Assumptions
//
// The backend assumes one primary, and that only the backend or the TTL ends a session.
// After a crash, tokens assume a clock that is not set back, and at most 62,500 grants a second.
//
// [safety.go] says why locks are safe under these assumptions.
//
// See https://github.com/locker/locker/blob/main/docs/postgres.md for the sequence, permissions and limits.
//
// [safety.go]: https://github.com/locker/locker/blob/main/pgbackend/safety.go
package pgbackend
