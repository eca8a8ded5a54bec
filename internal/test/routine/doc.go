// Package routine tests that everyday events fail no call and cost no lock.
//
// It plays each event on each backend to which it applies, opened from a URL and built on the
// application's own client, with and without TLS, and with default options. The events are in
// events_test.go, and the calls that must get through them are in calls_test.go.
//
// With TLS it plays only the events that a client then notices differently, unless you pass -all-with-tls.
// With -v, TestRoutineEvents shows each scene that it leaves out as a skip.
//
// TestFleet takes 40 Clients through a pause and a restart, and counts what they cost the server.
//
// TestEtcdUpgrade replaces the members of a busy etcd cluster one by one.
//
// Kubernetes and S3 get the events of the network from the conformance checks named routine-*.
package routine
