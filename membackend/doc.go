// Package membackend keeps locks in this process's memory. It is a small implementation of
// [locker.Locker] and a test double for programs that use locks. It works in [testing/synctest]
// bubbles. If Go 1.26's race detector crashes there when many locks end at once
// (https://go.dev/issue/78156), use go test -cpu 1.
//
// A [Store] plays the server, and a [Backend] one client's connection to it. Backends that share a
// Store exclude each other as separate processes would. Waiters are served in FIFO order, and
// consecutive readers are admitted together.
//
// # Example
//
//	client, err := locker.Open(ctx, "mem://test")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URLs
//
// Importing the package registers the scheme "mem". The URL mem://NAME opens the store with that
// name, which is created on first use and lasts until the process exits. It has no parameters.
// Give each test its own name or Store: a second synctest bubble would find the first one's records
// and locks, and could deadlock. Tokens start again in each Store, so a test on a lasting database
// must first empty the guard's table.
//
// # Assumptions
//
// The backend assumes that all users share one Store, because a new one starts again at token 1, and
// that nobody revokes the lock.
//
// [safety.go] says why locks are safe under these assumptions.
//
// # Faults
//
// [Store.Lose] ends a lock with a chosen [locker.Reason], and [Store.SetAvailable] simulates an
// outage. [Store.Holdings] lists the held locks. To reach the Store behind a URL, find the
// [*Backend] with [locker.As] and call [Backend.Store].
//
// [safety.go]: https://github.com/locker/locker/blob/main/membackend/safety.go
package membackend
