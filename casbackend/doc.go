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
// # Example
//
//	backend, err := casbackend.New(ctx, store, casbackend.Options{Name: "mystore"})
//	if err != nil {
//		return err
//	}
//	client, err := locker.New(backend)
//
// # Assumptions
//
// The backend assumes that the [Store] keeps its contract and its data, and that nobody revokes the
// lock. The store's clock must not jump forward, or go back behind the token of a record that was pruned
// or lost.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [Writing a backend]: https://github.com/locker/locker/blob/main/docs/writing-a-backend.md
// [safety.go]: https://github.com/locker/locker/blob/main/casbackend/safety.go
package casbackend
