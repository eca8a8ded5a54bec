// Package recipes shows how to use locker with transactions, schedulers and migration tools. Copy
// what you need.
//
// Each recipe takes the lock around the work instead of implementing the other library's locker
// interface. Those interfaces cannot cancel the work when the lock is lost.
package recipes
