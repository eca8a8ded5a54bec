// Package membackend keeps locks in this process's memory. It is a small implementation of
// [locker.Locker] and a test double for programs that use locks. It works in [testing/synctest]
// bubbles.
//
// A [Store] plays the server, and a [Backend] one client's connection to it. Backends that share a
// Store exclude each other as separate processes would. Waiters are served in FIFO order, and
// consecutive readers are admitted together.
//
// # URLs
//
// Importing the package registers the scheme "mem". The URL mem://NAME opens the store with that
// name, which is created on first use and lasts until the process exits. It has no parameters.
// Give each test its own name or Store: a second synctest bubble would find the first one's records
// and locks, and could deadlock.
//
// # Why it is safe
//
// One mutex guards a Store, which grants a key only if it has no holder, or if the holders and the
// request are all readers. The Store and the holder time a lease on the same clock, so the holder's
// deadline comes before the expiry. Extend and Release name the request, so they cannot affect a
// later grant. Each grant increments one counter for its token. This assumes that all users share
// one Store, because a new one starts again at token 1, and that nobody revokes the lock.
//
// # Faults
//
// [Store.Lose] ends a lock with a chosen [locker.Reason], and [Store.SetAvailable] simulates an
// outage. [Store.Holdings] lists the held locks. To reach the Store behind a URL, find the
// [*Backend] with [locker.As] and call [Backend.Store].
package membackend
