// Package etcdbackend stores locks in etcd 3.5 or later, on one server or a cluster.
//
// Importing it registers the URL schemes etcd and etcds (TLS) with [locker.Open]. Use [New] if the
// program already has an etcd client.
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
// A leader that freezes, and resumes after it was replaced, can revoke leases early
// (https://github.com/etcd-io/etcd/issues/15247). The holder finds out at its next renewal, and
// only the token protects its writes until then. Restoring a snapshot makes tokens go backwards
// unless the restore bumps the revision.
//
// During an outage a call is retried for up to 10 s. The call then fails with an error that
// matches [locker.ErrUnavailable].
//
// The [etcd reference] covers server settings, proxies and failures.
//
// # Why it is safe
//
// Each request joins its lock's queue in a transaction of its own, so Raft gives it a unique create
// revision. It holds the lock only when no older entry excludes it. That revision is its token,
// which therefore exceeds those of the holders that it had to wait for. The entry stays until it is
// released or its lease expires, which is after the holder's deadline. A deposed leader can still
// acknowledge a keepalive, so a renewal counts only if a request through a majority finds the entry
// in the same Raft term. This assumes that the cluster keeps its committed data, and that neither
// an operator nor a frozen leader revokes the lock.
//
// A withdrawal revokes the request's lease, so a late copy cannot create an entry. A lease is reused
// only if no such copy can be in flight. A transfer moves the entry to a new lease, and keeps its create
// revision. A transfer that revokes the lock also keeps the key until the former lease has run out. A
// keepalive may still renew that lease, so no renewal counts that has taken more than 10 s.
//
// [etcd reference]: https://github.com/locker/locker/blob/main/docs/etcd.md
package etcdbackend
