// Package failover tests the table "Which TTL survives a failover?" in docs/backends.md.
//
// It starts each deployment on loopback with the servers' default timeouts, and reads the settings
// from the page. Clients and commands take locks at times that are spread over a renewal interval,
// while an application writes to the same servers. Then the primary is killed, goes silent as a dead
// host does, or is maintained. Every holder must keep its lock, and the application must write again.
//
// The deployments run side by side for about six minutes, and need an otherwise idle machine.
// A release runs them, and CI does not:
//
//	go test ./internal/test/failover -count=1 -v -failovers
package failover
