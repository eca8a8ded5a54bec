// Package casbackend implements [locker.Locker] on any store that can compare and swap a record.
//
// Implement the two methods of [Store] and pass it to [New]. The [Backend] provides waiting, expiry,
// fencing tokens, idempotence, Inspect and Break. A store can also implement [Watcher] for prompt
// handoff, [Lister] for List, and [Deleter] to have unused records removed.
//
// An uncontended Acquire takes two requests. Extend and Release take one each. Waiters are not
// queued. To give other processes a chance, a Backend that keeps reacquiring a key leaves it free for
// one poll interval in sixteen.
//
// Only the store's clock decides when a lease expires. Setting it forward shortens leases.
//
// [Writing a backend] shows a complete Store and its conformance test.
//
// [Writing a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md
package casbackend
