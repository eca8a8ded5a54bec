// Package witness searches for false refusals. It runs a random workload on several Clients of one
// healthy server, and checks that a holder or a waiter explains each ErrHeld.
//
// The workload runs on a fake clock in the root package's tests, and on real servers in torture.
package witness
