// Package pgbackend implements locks on PostgreSQL 14 or later.
//
// A lock is a session advisory lock, and its TTL is the session's idle_session_timeout. The server
// therefore frees the locks of a client that is dead, frozen or partitioned. Locks share sessions,
// so that can take two TTLs, or the session's longest TTL. A session that ends for another reason,
// such as a broken connection, a restart or a failover, frees its locks at once. Until the holder
// notices, only the fencing token protects its writes: see [Guard].
//
// The backend opens a few connections of its own and shares them among all locks. It works behind
// a pooler in session mode and refuses other modes. [LockTx] also works in transaction mode.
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
// # Why it is safe
//
// The server never grants conflicting advisory locks to two sessions. It would grant them to one
// session, so the backend sends no attempt on a session that has a conflicting grant of the key. A
// session's idle timeout covers the TTL of each of its locks, so the holder's deadline comes before
// the expiry. A release names its token, so repeating it cannot free a later grant. A token is
// issued while the lock is held, from a source that all sessions share, so it exceeds those of
// earlier holders. This assumes one primary, and that nothing else ends the session.
//
// Issuing a token does not wait for the disk, so a crash can lose the sequence's latest values. A session
// that finds no other issuing tokens therefore first commits a jump: to the server's clock in
// microseconds, and by at least 1,000 tokens. The clock is past every lost token if it is not set back,
// and if at most 62,500 tokens are issued a second. A sequence that is ahead of the clock jumps by
// 100,000 tokens instead, so a crash must lose fewer than that. After a restore, each new session moves
// the sequence up to the clock. Without the sequence, a token is a transaction ID, and is flushed first.
//
// An idle session is used again while the server refuses new logins. That proves nothing about the
// primary, so the backend keeps trying to log in, and ends the session if it reaches another server.
//
// # Shared locks
//
// A reader holds the key's advisory lock in shared mode. The server lets a session that has the
// lock pass a waiting writer, so every attempt first tests the key's queue lock, which that writer
// holds.
//
// See https://github.com/locker/locker/blob/main/docs/postgres.md for the sequence, permissions and limits.
package pgbackend
