// Package etcdbackend stores locks in etcd 3.5 or later, on one server or a cluster.
//
// Importing it registers the URL schemes etcd and etcds (TLS) with [locker.Open]. Use [New] if the
// program already has an etcd client.
//
// # Example
//
//	client, err := locker.Open(ctx, "etcd://h1,h2,h3/myapp")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URLs
//
//	etcd://user:password@h1:2379,h2:2379,[::1]:2379/myapp/locks
//	etcds://h1,h2,h3/myapp?ca=/etc/ssl/etcd.pem&cert=/etc/ssl/me.pem&key=/etc/ssl/me.key
//
// The path is the key prefix, on which the user needs readwrite permission. The parameters are
// dial_timeout and, for TLS, ca, cert, key, server_name and skip_verify.
//
// # Guarantees
//
// A lock is a key with a lease of its own, and its fencing token is the key's create revision.
// Both survive crashes, restarts and elections. Waiters are served in order of arrival. Readers
// stand in the same queue, and each holds the lock once no writer is ahead of it.
//
// TTLs are rounded up to whole seconds and to the server's minimum, which is 2 s by default. An
// expired lock is freed up to 1.5 s late, or up to one more TTL late after an election.
//
// After an election, each lock that is renewed moves to a new lease, which a former leader cannot
// revoke. Restoring a snapshot makes tokens go backwards unless the restore bumps the revision.
//
// During an outage a call is retried for up to 10 s. The call then fails with an error that
// matches [locker.ErrUnavailable].
//
// The [etcd reference] covers server settings, proxies and failures.
//
// # Assumptions
//
// The backend assumes that the cluster keeps its committed data, that no operator revokes the lock,
// and that no frozen leader resumes before the lock has moved.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [etcd reference]: https://github.com/locker/locker/blob/main/docs/etcd.md
// [safety.go]: https://github.com/locker/locker/blob/main/etcdbackend/safety.go
package etcdbackend
