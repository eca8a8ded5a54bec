// Package redisbackend stores locks on Redis 6.2 or later, or Valkey: on one server, behind
// Sentinels, in a cluster, or on several independent servers ([Redlock]).
//
// # Example
//
//	client, err := locker.Open(ctx, "redis://localhost:6379")
//	if err != nil {
//		return err
//	}
//	err = client.Do(ctx, "invoice/42", sendInvoice)
//
// # URLs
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
// The URL parameters prefix, retention, replicas, skip_recovery, allow_eviction, quarantine and durable
// set the fields of [Options] and [RedlockOptions]. TLS is configured with ca, cert, key, server_name and skip_verify.
// The other parameters are:
//
//   - pool_size (20, also the maximum) limits the connections per server. The subscription takes
//     one more.
//   - dial_timeout (3 s) limits connecting. A duration without a unit is in seconds.
//   - db, username, password and a repeated addr can replace parts of the URL.
//   - sentinel_user and sentinel_password log in to the Sentinels.
//   - client_name appears in CLIENT LIST.
//   - tls=true turns on TLS.
//   - ssl_cert_reqs=none means skip_verify=true. The values optional and required both verify.
//
// The names socket_connect_timeout, sentinel_username, ssl, ssl_ca_certs, ssl_certfile and
// ssl_keyfile are aliases. Parameters that tune other clients, such as max_retries, read_timeout and
// min_idle_conns, are ignored.
//
// The [Redis reference] has the required permissions and server settings.
//
// # Unit tests with miniredis
//
// The backend works on github.com/alicebob/miniredis. Close the Client before miniredis. It cannot
// report a restart, so set skip_recovery=true, or Open logs a warning.
//
// To expire a lock, call SetTime with a time beyond the TTL, such as time.Now().Add(time.Hour). The
// holder notices at its next renewal or Extend. After SetTime the server's clock stands still, so
// later locks expire only at the next SetTime. FastForward does not work, because a lease ends by
// the server's TIME, which it does not move.
//
// # Guarantees
//
// Each operation is atomic. Waiters are served in order of arrival, and a release wakes
// the first of them.
//
// A fencing token is the server's time in microseconds, or the previous token plus one if that is
// greater. Tokens therefore increase even after a loss of data, unless the clock is also set back.
//
// Redis can lose a held lock in a restart or a failover (see [Options.Replicas]). The holder is then
// canceled, and the server grants nothing for the request's TTL, or for a minute at most. An acquire
// waits for that even with NoWait, unless its deadline comes first. Behind Sentinels and in a cluster,
// a grant or a renewal counts only if the replicas confirm it or the other servers vouch for the primary.
//
// # Assumptions
//
// The backend assumes that the server's clock does not jump forward, that nobody revokes or deletes the
// lock, and that one name leads to one primary at a time. If a server loses its data, a holder must
// reach it within its recovery, or have no longer a TTL than that. A server that returns empty needs an
// earlier client to tell it so. Once a key's state is gone, its next token relies on the clock having
// passed the last one.
//
// [Redlock] assumes independent servers that evict no keys, clocks that do not jump forward and that
// differ by less than the quarantine, and that [RedlockOptions.Durable] is set only if every write is
// synced.
//
// [safety.go] says why locks are safe under these assumptions.
//
// [Redis reference]: https://github.com/locker/locker/blob/main/docs/redis.md
// [safety.go]: https://github.com/locker/locker/blob/main/redisbackend/safety.go
package redisbackend
