// Package client tests the root package through its exported API. The tests need no server: most run
// on a fake clock, against a backend in memory whose calls spy_test.go delays, drops or fails.
package client
