// Package casbackend implements [locker.Locker] on any store that can compare and swap a record.
//
// Implement the two methods of [Store] and pass it to [New]. The [Backend] provides waiting, expiry,
// fencing tokens, idempotence, Inspect and Break. A store can also implement [Watcher] for prompt
// handoff, [Lister] for List, and [Deleter] to have unused records removed.
//
// An uncontended Acquire takes two requests. Extend and Release take one each. Waiters are not
// queued, so a process that reacquires a key without pause can keep it from other processes.
//
// Only the store's clock decides when a lease expires. Setting it forward shortens leases.
//
// [Writing a backend] shows a complete Store and its conformance test.
//
// [Writing a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md
package casbackend
