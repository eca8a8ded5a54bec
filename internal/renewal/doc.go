// Package renewal decides when a Client renews its leases, and how many requests it has in flight.
// It sends nothing itself, and a lease's expiry does not depend on it.
//
// Each lease is an [Entry], which moves between these states:
//
//	            due                       room on the shard
//	waiting ───────────► ready on a shard ─────────────────► sent in a Request
//	   ▲                                                            │
//	   └────────────────────────────────────────────────────────────┘
//
// A sent entry waits again at once, for the time at which its request becomes overdue. A reply moves
// that time: to the next interval after a success, and to a short backoff after a failure. While the
// process is too busy to have read the reply, the retry waits.
//
// One rule sizes the batches. A shard's requests together carry as many entries as the server has
// answered in the last window. That is a seventh of the TTL, or more for a distant server or a busy
// process, so batches shrink only while replies take longer than that, however uneven they are.
// A pause counts for at most a third of a window. Batches grow past 64 only under a backlog, and return
// to 64 on a prompt server without one.
//
// Each shard also limits its load in these ways:
//
//   - Ready entries are sent earliest deadline first, with a fixed number of requests in flight.
//   - Retries may be half of those requests, and draw on a budget that only replies refill.
//   - A shard that is full or out of budget, and gets no reply, sends one probe at a time.
//   - A request that is merely slow is not canceled. It makes room only if a later one has overtaken
//     it, or for a probe once it is overdue. It counts as in flight until the call returns.
//   - A full shard skips entries that would expire before the reply. Otherwise an overloaded server
//     would renew every lease just too late.
package renewal
