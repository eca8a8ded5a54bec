package compat

import (
	"regexp"
	"slices"
)

// A tradeoff is a measure in which the working tree may be worse than a release.
type tradeoff struct {
	release   *release
	workloads string // a regular expression
	measure   measure
	reason    string
}

// tradeoffs lists those that a workload measures. These have no workload:
//
//   - A call that begins just after a server's return can fail if reconnecting takes longer than its single
//     attempt of 1.5 s, or while the application's go-redis client waits to redial. To wait for that, it
//     would have to wait in every outage: see lateCalls.
//   - If a run with a record gets SIGTERM as the server begins a pause of 8.5 s, its lock is left to expire.
//     The command stops trying after 6 s, so that it exits well before Docker would kill it.
//   - If a job works on periods ahead of the clock, a manual start for the current period is refused, and
//     "status --max-age" then fails. The record looks like that of a schedule that a mistyped date blocks.
//   - With a release timeout of 1 s, callers that give up leave their keys to expire if the reply to their
//     group is lost on a PostgreSQL table. A withdrawal waits 3 s for that reply, because on a slow server
//     its own statements would crowd out other calls.
//   - If the reply to a group of releases is lost, Release returns nil for a lost lock whose row looks like
//     a successor's: the key has been granted again and, on MySQL and MariaDB, written during the call. To
//     report a loss there could compensate work that was finished under its lock.
//   - On MySQL and MariaDB, a saturated pool takes a third fewer locks than in acf0be7, unless their grants
//     are shared. Releases formed larger groups behind the grants, but with slow commits they ran out of time.
//     It takes about a fifth fewer if replies take over a second and connections keep being reset.
//   - After a switchover, one call fails for every 17 stale connections in a pgxpool of unknown size, and more
//     do if the *sql.DB has a lower limit. A far lower one can cost held locks. To close them all, a call
//     would flood a read-only server with logins.
//   - A silent dial holds up a whole group if the application's *sql.DB is also full, or if a pgxpool's custom
//     dialer hides the dial. Both look like a busy pool, on which the members would fail if they went alone.
//   - On etcd, "break --safe" and "release" keep a dead holder's key for a whole TTL, and for longer if they are
//     interrupted. They also need more requests. Otherwise a delayed request could admit a second holder.
//   - The first Extend of a long outage fails later than in acf0be7: by 1 to 2.5 s if the server refuses, and by
//     5 s on a silent Redis, where the lock may expire meanwhile. Until then the outage looks like a routine event.
//   - A starved process replaces a dead connection later, because it looks like one whose reply is unread.
//     On etcd, 16 busy goroutines on two processors make that a second later than in acf0be7.
//   - If 10,000 locks expire at once, the last is canceled up to 30 ms later than in acf0be7, because each
//     records its cause first. The default margin is five times as long.
//   - If all of several PostgreSQL hosts are silent, Open and the command fail after the sum of their timeouts,
//     and not after 10 s at most as in d595ac4. Until then, the last could be the primary. With --wait, the
//     command still ends 10 s after that wait at the latest.
//   - If advisory locks have passed a silent host, and later the next host is silent instead, a new session waits
//     for that one's timeout once. In d595ac4, every session waited for the first.
//   - Advisory locks remember the host after a silent one for 30 s, and not for good as in ca08d97. A later session
//     waits for the silent host again, as in pgx, and a call with a short deadline fails meanwhile. While the first
//     host is silent, a client that calls once a minute with a deadline of 3 s fails every call. Otherwise a quiet
//     client would miss a failback, and could stay on another server than new processes.
//   - A job's first write after a ticket was attached takes one more round trip than in d595ac4, and skips ahead in
//     the sequence numbers. If it is delayed until a release has taken over the ticket, it can undo that one's
//     success. Without the skip, a sender's delayed write could undo the success of any receiver.
//   - A file guard's Read and Set write and sync an unchanged token too, because the call that wrote it may have
//     ended before its sync, or that sync may have failed.
//   - A backfill seldom repairs a mistyped date, as it did in ca08d97. The record looks like that of a job that works
//     ahead, whose success must stay. Forcing the current period still repairs it.
//   - At a terminal, a job that exits with 130 for another reason than Ctrl-C has its background processes stopped
//     or waited for, unlike in ca08d97. Only the job gets the terminal's signal, so the code is the only evidence.
//   - A job's grace period after a revocation ends at the lock's deadline, because "break --safe" keeps the key
//     no longer.
//   - If a server can renew only half of a Client's locks, the Client keeps 77% of those on Redis, and not 89% as in
//     ca08d97. Three simulated clients that share such a server keep up to ten points less. A full server looks like
//     a slow one, on which ca08d97 lost locks that could all have been renewed.
//   - If all of a shard's requests hang, the first probe waits until one is overdue, which takes a sixth of the TTL
//     instead of a 24th. In ca08d97, probes canceled requests that were only slow.
//   - If replies take a second and the server also pauses for 8 s, a simulated Client can lose twice as many locks
//     as in ca08d97. Larger batches after the pause would flood a full server that several Clients share.
//   - Advisory locks are renewed in batches, unlike in ca08d97. So a Release may first wait for its batch's reply,
//     as on the other backends. With a goroutine for each renewal, a busy process lost locks.
//   - A third-party ExtendBatch whose time grows with its size can lose locks that ca08d97 kept, unless a full batch
//     returns within a seventh of the TTL. It looks like a slow server, on which small batches lose locks.
//   - For up to 30 s after a slow reply or a failed connection, a table's pool logs in again after 6 s of quiet,
//     and not after a minute as in 5c341d2. That can fail a call with a short deadline, or cost locks if logins are
//     slow. A fleet that kept its connections after a pause left none for the application.
//   - On a table, the renewals of a Client with few locks log in later than in 5c341d2. That can cost locks if its
//     connections are reset and replies then take 1.2 s or more, if they die silently while logins take seconds, or if replies suddenly take 1.5 s while calls
//     fill the pool. If MariaDB slows down until a small pool must grow to its limit and stays nearly full, more calls
//     fail whose deadline allows about four replies. At first each case looks like a pause or a restart, after which
//     a fleet's earlier logins would fill the server and cost locks.
//   - If etcd accepts a connection but never answers the login, Open fails after 7 s to a minute, and not after
//     dial_timeout as in 5c341d2. That server looks like one that is checking the passwords of a fleet.
//   - If an etcd token is refused while one member is frozen, the login is repeated every 0.5 s, and not every 0.3 s
//     as in 5c341d2. That can fail a call with a deadline of a second. If the other members take over 0.2 s to reply,
//     it is repeated after 2, 6 and 14 s, which can cost locks. Such a cluster looks like one that is busy with
//     logins, which earlier repeats kept from ever catching up.
//   - The stream interceptors of the application's etcd client do not see keepalives if it has a password, unlike
//     in 5c341d2. They can only be passed together with the one that logs in.
//   - Timed waits that queue in a Client inspect their keys, and advisory waiters without a session send up to 2,000
//     tries a second. With several waits on each of hundreds of advisory keys, that about doubles their cost to the
//     server. In 5c341d2 they sent nothing, and so could not tell a held key from a free one. Beside 150 standbys,
//     advisory writers behind readers get about a third fewer grants than in 5c341d2.
//   - With more than eight acquires under way, a wait for a held etcd key takes one more round trip than in 97762b9,
//     and different keys can get equal tokens. Joins that went alone filled the connection, and held locks expired.
//   - If a connection dies silently, the advisory waiters whose tries were just then sent on it are held up for about
//     a TTL. In 5c341d2 a queued waiter sent no tries. One without a reply may have taken the key, so it cannot be ignored.
//   - After an outage, a queued advisory wait that runs out can return ErrUnavailable until its next try is answered.
//     That takes about a second, or longer with thousands of waiters. In 5c341d2 it returned the ErrHeld from before
//     the outage, however old that was. One silently dead connection has the same effect for the length of a
//     login, because it looks like a silent server until a new session replies.
//   - If its context ends, GuardedTx on a *sql.Conn waits for the rollback, even on a frozen database, unlike in 97762b9.
//     It also closes a Conn of lib/pq that would now and then have survived. Otherwise the next transaction on that
//     connection could commit the failed work.
//   - The function of pgbackend.GuardedTx gets a wrapper of pgx's transaction, so it cannot assert the type *pgxpool.Tx
//     as in 97762b9. Without the wrapper, ending a hung function could close a connection that the pool has lent again.
var tradeoffs = []tradeoff{
	{
		release3, `^permits/wrapped/free=0/`, requests,
		"a wrapper may change keys, so every slot is tried before a refusal; 6cd1220 refused free permits",
	},
	{
		release3, `^permits/.*/free=0/.*wait=`, requests,
		"a wait polls once more before it ends; 6cd1220 refused a key that had been free since its last poll",
	},
	{
		release3, `^alone/(polling|wrapped)/.*no-heartbeat`, requests,
		"only the server knows whether a lock without renewals is still held; 6cd1220 waited for a broken one",
	},
	{
		release3, `^job/polling/`, requests,
		"a job's record includes its history, and takes more chunks",
	},
	{
		release3, `^rival/polling/2x1s,try/.*wait=11s`, requests,
		"the rival polls until its notice is read; 6cd1220 yielded sooner by refusing its own tries of a free key",
	},
	{
		release3, `^rival/distant/1x10ms,rest=30ms/`, successes,
		"a holder with gaps pauses only once it has read a notice; 6cd1220 always paused, and failed its own short waits",
	},
	{
		release4, `^alone/(polling|wrapped)/.*try,permits`, throughput,
		"goroutines that cut each other's pauses short make several; aa30b7e made none, and shut other processes out",
	},
	{
		release4, `^outage/redis/long/first$`, waitingTime,
		"the first calls wait a second for a restart; aa30b7e failed every call in a brief refusal",
	},
	{
		release4, `^outage/etcd/long/last$`, successes, lateCalls,
	},
	{
		release5, `^outage/(redis|etcd)/long/last$`, successes, lateCalls,
	},
	{release3, behindDeadlines, successes, keptDeadlines},
	{release5, behindDeadlines, successes, keptDeadlines},
	{release3, singleTries, successes, unaskedPauses},
	{release5, singleTries, successes, unaskedPauses},
	{release3, rareTries, requests, notices},
	{release4, rareTries, requests, notices},
}

const (
	behindDeadlines = `^rival/handler/3x50ms,timeout=250ms,punctual/`
	keptDeadlines   = "no pause outlasts a deadline of the holder's calls, so a try finds the key free less often; " +
		"whole pauses made those calls late even if their process was alone"

	singleTries   = `^rival/handler/.*canceled.*/single$`
	unaskedPauses = "a single try leaves no trace, so the holder cannot tell that it is not alone; " +
		"whole pauses cost a lone process calls in every turn"

	rareTries = `^rival/handler/.*/rare$`
	notices   = "a process that keeps being refused posts a notice, which for rare tries is one at almost every try"
)

const lateCalls = "a call that begins late in a long outage fails at once, even if the server is about to return; " +
	"a caller that waited could not go on without its lock"

func isTradeoff(r *release, name string, m measure) bool {
	return slices.ContainsFunc(tradeoffs, func(t tradeoff) bool {
		return t.release == r && t.measure == m && regexp.MustCompile(t.workloads).MatchString(name)
	})
}
