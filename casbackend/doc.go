// Package casbackend implements [locker.Locker] on any store that can compare and swap a record.
//
// Implement the two methods of [Store] and pass it to [New]. The [Backend] provides waiting, expiry,
// fencing tokens, idempotence, Inspect, Break and records. A store can also implement [Watcher] or
// [Streamer] for prompt handoff, [Lister] for List, [Renewer] to renew many locks at once, and
// [Deleter] or [Pruner] to have unused records removed. A store whose clock counts whole seconds
// must implement [CoarseClock]. A [Limiter] bounds the requests of a store whose client does not.
// An error that matches [ErrTransient] gets the call up to two more tries.
//
// An uncontended Acquire takes two requests. Extend and Release take one each. Waiters are not
// queued. A Backend that keeps reacquiring a key leaves it free for about one poll interval in
// sixteen. If Acquire has no time for that pause, the next Release makes it. The pause is shortened to
// fit the deadlines of the process's own calls, unless another process keeps being overtaken and has
// said so in a record of its own. No pause outlasts its caller's context.
//
// Only the store's clock decides when a lease expires. Setting it forward shortens leases.
//
// A call fails if the Store returns something that its contract rules out, and the error names the
// rule. Most violations cannot be seen at run time, so test a Store with conformance/storetest.
//
// [Writing a backend] shows a complete Store and its conformance test.
//
// # Why it is safe
//
// A grant reads the key's record, finds it released or expired, and writes only over the version
// that it has read. Versions never repeat, so at most one of several rivals succeeds, and a delayed
// write cannot replace a later grant. The store starts the TTL at the write, after the request was
// sent, so the holder's deadline comes before the expiry.
//
// A renewal, a release, a transfer and Break also write only over a version that they know to be the
// holder's. A transfer is one such write and keeps the token, so the key is never free, and the sender's
// late writes fail. A [Renewer] ignores the version instead: it writes only a record that still has the
// lease's ID, token and TTL, and has not expired.
//
// A request whose outcome is unknown is withdrawn. The Backend starts no more writes for it, and gives
// the record a new version, so a write that is still in flight fails. A free key, or one that the
// request holds, is written as released, with the next token. If the sender of a transfer still holds
// the key, it keeps the time that it has left. A PostgreSQL table can read and grant in one step. Such a
// grant may not have read the version yet, so it is barred before a withdrawal or a transfer.
//
// A token is the store's time in microseconds, or the previous token plus one if that is greater. A
// record is deleted only when a [Deleter]'s floor covers its token, or a [Pruner]'s clock has passed it.
// It is kept for longer than a read and its write may take, so a rival's record cannot come and go
// during an attempt that succeeds.
//
// All this assumes that the [Store] keeps its contract and its data, and that nobody revokes the lock.
// The store's clock must not jump forward, or go back behind the token of a record that was pruned or
// lost.
//
// [Writing a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md
package casbackend
