// Package recipes shows how to use locker with worker pools, child processes, request handlers,
// transactions, uploads, elections, schedulers and migration tools. Copy what you need.
//
// A recipe for another library takes the lock around the work instead of implementing its locker
// interface. Those interfaces cannot cancel the work when the lock is lost. If you must implement one,
// start from [NamedLocks], [RenewedLock] or [LockAs].
package recipes
