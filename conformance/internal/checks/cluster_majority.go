package checks

import (
	"sync"
	"time"

	"github.com/locker/locker"
)

func majorityDown(t *trial) {
	m := t.members()
	observer, _ := t.open()
	client, _ := t.client()
	lock := t.hold(client, t.key(""))
	holder, _ := t.open()
	long := t.acquire(holder, t.key("long"), ttl(t.long))
	t.pass(t.TTL / 3)
	all := m.others()
	most := all[:len(t.Cluster.Members)/2+1]
	for _, i := range most {
		m.kill(i)
	}
	noMajority := time.Now().Add(t.leaderGrace() + t.slack)
	for lock.Err() == nil {
		if t.journal.renewedSince(lock.Key(), lock.Token(), noMajority) {
			t.Fatalf(Exclusion, "a minority renewed token %d, %s", lock.Token(), t.minorityRisk())
		}
		ctx, cancel := t.timeout(t.TTL / 10)
		if lease, err := observer.Acquire(ctx, t.request(lock.Key(), noWait)); err == nil {
			t.Fatalf(Exclusion, "a minority granted token %d, %v before the holder's deadline",
				lease.Token, time.Until(lock.Deadline()))
		}
		cancel()
		t.pass(t.TTL / 50)
	}
	if reason := t.endsAtDeadline(lock); reason != locker.ReasonExpired {
		t.Errorf(Liveness, "the lock ended with reason %q, want %q", reason, locker.ReasonExpired)
	}
	ctx, cancel := t.timeout(t.TTL / 4)
	defer cancel()
	if lease, err := observer.Acquire(ctx, t.request(t.key("free"), noWait)); err == nil {
		t.Errorf(Exclusion, "a minority granted a free key with token %d", lease.Token)
	}
	t.pass(time.Until(noMajority))
	t.minorityDoesNotRenew(holder, long)

	// A member's Start may block until a majority is up, so start them together. Wait for all of
	// them, because the end of the check would cancel the rest.
	var started sync.WaitGroup
	for _, i := range most[1:] {
		started.Go(func() { t.outside("Start of a member", t.Cluster.Members[i].Start) })
		delete(m.down, i)
	}
	defer started.Wait()
	m.start(most[0])
	next, granted := t.takeOverAnyway(observer, lock, time.Now().Add(t.freedByNext()))
	t.reportedLost(lock, granted)
	if next.Token <= lock.Token() {
		t.Errorf(Fencing, "token %d is not greater than the lost token %d", next.Token, lock.Token())
	}
}

// leaderGrace is how long a leader may count on followers that are down: until they could have elected
// another. A harness need not set Election, so it is at least a TTL.
func (t *trial) leaderGrace() time.Duration {
	if t.Cluster.independent() {
		return 0
	}
	return max(t.Cluster.Election, t.TTL)
}

func (t *trial) minorityRisk() string {
	const risk = "so a majority elsewhere could grant the key"
	if t.Cluster.independent() {
		return risk
	}
	return risk + " (unless an election takes longer than Cluster.Election says)"
}

// minorityDoesNotRenew tries each way to renew a lease. A Client uses only one of them for a single lock.
func (t *trial) minorityDoesNotRenew(holder locker.Locker, lease locker.Lease) {
	ctx, cancel := t.timeout(t.TTL / 2)
	defer cancel()
	var calls sync.WaitGroup
	defer calls.Wait()
	began := time.Now()
	for _, r := range renewers(holder) {
		calls.Go(func() {
			defer t.recovered()
			if renewed, err := r.Extend(ctx, lease); err == nil && !renewed.Start.Before(began) {
				t.Errorf(Exclusion, "a minority renewed token %d in %s, %s", lease.Token, r.method, t.minorityRisk())
			}
		})
	}
}

// eachMemberMissesAGrant grants a key once without each member of a leaderless cluster. No member has then
// counted every grant, so a token repeats unless each one was written to a majority. It takes SeedToken to
// show that if tokens follow the clock, because the members of a test share theirs.
func (t *trial) eachMemberMissesAGrant(seen *tokens) {
	clients := make([]locker.Locker, len(t.Cluster.Members))
	for i := range clients {
		l, net := t.open()
		t.release(l, t.acquire(l, t.key("warm/"+word(8)), ttl(t.long)))
		if !poll(t.soon(), func() bool { return net.Servers() == len(clients) }) {
			t.Logf("a client has connected to %d servers, and not to each member, so none was hidden from it", net.Servers())
			return
		}
		net.SilenceServer(i)
		clients[i] = l
	}
	for _, l := range clients {
		// The previous release may have stopped at a majority, and left a vote to expire.
		lease, _ := t.freeWithin(l, seen.key, time.Now(), t.freed())
		seen.granted(lease)
		t.release(l, lease)
	}
}
