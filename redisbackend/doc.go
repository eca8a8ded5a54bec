// Package redisbackend stores locks on Redis 6.2 or later, or Valkey: on one server, behind
// Sentinels, in a cluster, or on several independent servers ([Redlock]).
//
// [New] and [NewRedlock] take the application's go-redis clients. Importing the package also
// registers these URL schemes with [locker.Open]; the ones on the right use TLS:
//
//	redis://user:password@host:6379/0                       rediss://
//	valkey://user:password@host:6379/0                      valkeys://
//	redis+unix://user:password@/run/redis/redis.sock?db=0
//	redis+sentinel://user:password@s1:26379,s2,s3/NAME/0    rediss+sentinel://
//	redis+cluster://user:password@h1:6379,h2,h3             rediss+cluster://
//	redlock://user:password@h1:6379,h2,h3/0                 redlocks://
//
// The URL parameters prefix, retention, replicas, quarantine and durable set the fields of [Options]
// and [RedlockOptions]. TLS is configured with ca, cert, key, server_name and skip_verify.
// The [Redis reference] lists all parameters and the required permissions.
//
// # Guarantees
//
// Each operation is atomic. Waiters are served in order of arrival, and a release wakes
// the first of them.
//
// A fencing token is the server's time in microseconds, or the previous token plus one if that is
// greater. Tokens therefore increase even after a loss of data, unless the clock is also set back.
//
// Redis can lose a held lock in a restart without persistence, in a failover (see
// [Options.Replicas]), and under an allkeys-* eviction policy. The holder finds out at its next
// renewal. Until then, only the token protects the resource. [Backend.Review] reports which of these
// apply to a server.
//
// # Why it is safe
//
// One atomic script checks that no unexpired lease excludes a request, grants the lock, and stores
// a token above the previous one. The server starts the TTL after the request was sent, so the
// holder's deadline comes before the expiry. Extend and Release name the request, so they cannot
// affect a later grant. This assumes that a key has one primary, which keeps its data, that its
// clock does not jump forward, and that nobody revokes the lock. Once a key's state is gone, its
// next token relies on the clock having passed the last one.
//
// A withdrawal leaves a tombstone, so that a late copy of the request is refused. A transfer checks the
// token and replaces the holder's ID in one script, so the key is never free in between.
//
// With [Redlock], each server votes for one request at a time, and a grant or a renewal needs a
// majority. Any two majorities share a server, so two leases cannot be valid at once. A majority
// must also accept the grant's token, and the shared server accepts only one above its last. A
// server that may have lost its votes abstains for [RedlockOptions.Quarantine], which outlasts
// every TTL, and then accepts only tokens above the time at which that ended.
//
// One write needs no vote. After a majority has renewed a lease, the holder copies it to the servers
// that replied without it. Such a repair ends no later than the majority's votes, so it cannot outlast
// the lease. A server refuses it if it is late, if the request has been released or broken there, if
// the key is held, or during a quarantine. It never lowers the server's token.
//
// Redlock assumes independent servers that evict no keys, clocks that do not jump forward and that
// differ by less than the quarantine, and that [RedlockOptions.Durable] is set only if every write is
// synced.
//
// [Redis reference]: https://github.com/locker/locker/blob/main/docs/redis.md
package redisbackend
