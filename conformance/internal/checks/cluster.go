package checks

import (
	"context"
	"errors"
	"runtime/pprof"
	"time"

	"github.com/locker/locker"
)

var clusterChecks = []check{
	{
		name: "member-down",
		clause: "While one follower is down, locks stay exclusive and can be acquired, renewed and " +
			"released.",
		needs:      needCluster,
		disruptive: true,
		run:        memberDown,
	},
	{
		name:       "member-paused",
		clause:     "While one follower hangs, no lock is lost and calls are delayed only briefly.",
		needs:      needCluster,
		disruptive: true,
		run:        memberPaused,
	},
	{
		name:       "leader-moved",
		clause:     "After a graceful leadership transfer, locks stay held and tokens keep increasing.",
		needs:      needCluster | needLeader | needMoveLeader,
		disruptive: true,
		run:        leaderMoved,
	},
	{
		name: "leader-crash",
		clause: "If the leader is killed, a lock whose lease outlasts the election stays held. An " +
			"unrenewed lock is reported lost, then freed within two TTLs plus the election.",
		needs:      needCluster | needLeader,
		disruptive: true,
		run:        leaderCrash,
	},
	{
		name: "leader-paused",
		clause: "If a paused leader resumes after being replaced, a lock is reported lost before " +
			"another client can acquire it, or by the next renewal with EarlyFreeFailover.",
		needs:      needCluster | needLeader,
		disruptive: true,
		run:        leaderPaused,
	},
	{
		name: "majority-down",
		clause: "Without a majority, nothing is granted or extended, and locks are reported lost by " +
			"their deadline.",
		needs:      needCluster | needMajority,
		disruptive: true,
		run:        majorityDown,
	},
}

// members controls the servers of a cluster, and restores them at the end of the check.
type members struct {
	t            *trial
	down, paused map[int]bool
}

func (t *trial) members() *members {
	m := &members{t: t, down: make(map[int]bool), paused: make(map[int]bool)}
	t.cleanup(func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), 300*t.slack)
		defer cancel()
		pprof.SetGoroutineLabels(context.Background()) // as in outside
		defer pprof.SetGoroutineLabels(t.ctx)
		for i := range m.paused {
			if err := t.Cluster.Members[i].Resume(ctx); err != nil {
				t.Errorf(Hygiene, "the harness cannot resume member %d: %v", i, err)
			}
		}
		for i := range m.down {
			if err := t.Cluster.Members[i].Start(ctx); err != nil {
				t.Errorf(Hygiene, "the harness cannot start member %d: %v", i, err)
			}
		}
	})
	return m
}

func (m *members) kill(i int) {
	m.t.disrupt(serverRestart, "Kill of a member", m.t.Cluster.Members[i].Kill)
	m.down[i] = true
}

func (m *members) start(i int) {
	m.t.outside("Start of a member", m.t.Cluster.Members[i].Start)
	delete(m.down, i)
}

func (m *members) pause(i int) {
	m.t.disrupt(serverStall, "Pause of a member", m.t.Cluster.Members[i].Pause)
	m.paused[i] = true
}

func (m *members) resume(i int) {
	m.t.outside("Resume of a member", m.t.Cluster.Members[i].Resume)
	delete(m.paused, i)
}

// leader returns the index of the leader.
func (m *members) leader() (leader int) {
	m.t.outside("Leader", func(ctx context.Context) (err error) {
		leader, err = m.t.Cluster.Leader(ctx)
		return err
	})
	return leader
}

// others returns the followers. In a leaderless cluster, those are all members.
func (m *members) others() (followers []int) {
	leader := -1
	if m.t.Cluster.Leader != nil {
		leader = m.leader()
	}
	for i := range m.t.Cluster.Members {
		if i != leader {
			followers = append(followers, i)
		}
	}
	return followers
}

// minor returns the members to disrupt, one at a time. In a leaderless cluster all are alike, so
// two are enough.
func (m *members) minor() []int {
	others := m.others()
	if m.t.Cluster.Leader == nil {
		return []int{others[0], others[len(others)-1]}
	}
	return others
}

// freedByNext is freed across a failover. A new leader may restart the timer of every lease.
func (t *trial) freedByNext() time.Duration { return t.freed() + t.TTL + t.Cluster.Election }

// staysInService verifies for two TTLs that a lock stays held and that other calls succeed, even if
// slowly.
func (t *trial) staysInService(lock *watched, spy *spy, client *locker.Client, observer locker.Locker) {
	token, renewals := lock.Token(), spy.renewals.Load()
	for end := time.Now().Add(2 * t.TTL); time.Now().Before(end); t.pass(t.TTL / 10) {
		t.mustBeHeld(observer, lock.Key())
		began := time.Now()
		other, err := client.Acquire(t.ctx, t.key("other"))
		if err != nil {
			t.Fatalf(Liveness, "acquiring a free key while a majority is up: %v", err)
		}
		if err := other.Release(t.ctx); err != nil {
			t.Fatalf(Liveness, "releasing while a majority is up: %v", err)
		}
		if took := time.Since(began); took > t.TTL+10*t.slack {
			t.Errorf(Liveness, "Acquire and Release took %v while a majority was up", took)
		}
		if err := lock.Err(); err != nil {
			t.Fatalf(Liveness, "the lock was lost while a majority was up: %v%s", err, t.copyAdvice())
		}
	}
	if lock.Token() != token {
		t.Errorf(Fencing, "the token changed from %d to %d", token, lock.Token())
	}
	if renewals = spy.renewals.Load() - renewals; renewals < 3 {
		t.Errorf(Liveness, "%d renewals in two TTLs, want at least 3", renewals)
	}
}

// copyAdvice names the usual reason for which a leaderless cluster loses a lock when a second member fails.
func (t *trial) copyAdvice() string {
	if !t.Cluster.independent() {
		return ""
	}
	return " (a member that was away no longer has the lease: while that is valid, Extend must copy it there)"
}

func memberDown(t *trial) {
	m := t.members()
	client, spy, _ := t.spied()
	observer, _ := t.open()
	lock := t.hold(client, t.key("held"))
	for _, i := range m.minor() {
		m.kill(i)
		t.staysInService(lock, spy, client, observer)
		m.start(i)
	}
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}

func memberPaused(t *trial) {
	m := t.members()
	client, spy, _ := t.spied()
	observer, _ := t.open()
	lock := t.hold(client, t.key("held"))
	for _, i := range m.minor() {
		m.pause(i)
		t.staysInService(lock, spy, client, observer)
		m.resume(i)
	}
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}

func leaderMoved(t *trial) {
	m := t.members()
	client, spy, _ := t.spied()
	observer, _ := t.open()
	lock := t.hold(client, t.key("held"))
	var last uint64
	other := t.key("tokens")
	for range 3 {
		before := m.leader()
		t.disrupt(serverStall, "MoveLeader", t.Cluster.MoveLeader)
		if after := m.leader(); after == before {
			t.Fatalf(Hygiene, "member %d is still the leader after Cluster.MoveLeader", after)
		}
		t.staysInService(lock, spy, client, observer)
		next := t.acquire(observer, other)
		if next.Token <= last {
			t.Errorf(Fencing, "token %d is not greater than token %d after a leadership transfer",
				next.Token, last)
		}
		last = next.Token
		t.release(observer, next)
	}
	if err := lock.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}

// outlastingElection returns a TTL with which a lock survives an election. It skips the check if the
// backend allows none.
func (t *trial) outlastingElection() time.Duration {
	outage := t.TTL + t.Cluster.Election
	lasting := t.allowed(3 * outage)
	if lasting < 2*outage {
		t.Skipf("the longest TTL, %v, does not outlast an election", lasting)
	}
	return lasting
}

func leaderCrash(t *trial) {
	m := t.members()
	observer, _ := t.open()
	lasting := t.outlastingElection()
	client, spy, _ := t.spied(locker.WithTTL(lasting))
	held := t.hold(client, t.key("held"))
	silent, net := t.client()
	abandoned := t.hold(silent, t.key("abandoned"))
	net.Cut()

	leader := m.leader()
	if t.caps.EarlyFree&locker.EarlyFreeFailover == 0 { // the newest grant is the likeliest to be lost
		newest, _ := t.open()
		defer t.survived(observer, newest, t.acquire(newest, t.key("newest"), ttl(max(lasting, t.long))))
	}
	killed := time.Now()
	m.kill(leader)
	renewals := spy.renewals.Load()
	next, granted := t.takeOverAnyway(observer, abandoned, killed.Add(t.freedByNext()))
	t.reportedLost(abandoned, granted)
	if next.Token <= abandoned.Token() {
		t.Errorf(Fencing, "token %d is not greater than token %d after the leader was killed",
			next.Token, abandoned.Token())
	}
	t.eventually(time.Until(killed.Add(lasting)), "the lock is renewed under another leader", func() bool { return spy.renewals.Load() > renewals })
	t.mustBeHeld(observer, held.Key())
	m.start(leader)
	if err := held.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}

func leaderPaused(t *trial) {
	m := t.members()
	observer, _ := t.open()
	locks := make([]*watched, 10)
	nets := make([]*Network, len(locks))
	for i := range locks {
		var client *locker.Client
		client, nets[i] = t.client()
		locks[i] = t.hold(client, t.key(word(8)))
	}
	if t.caps.EarlyFree&locker.EarlyFreeFailover == 0 {
		// The other locks may expire before the check can see that the cluster has dropped them.
		defer t.survived(observer, observer, t.acquire(observer, t.key("long"), ttl(t.long)))
	}
	leader := m.leader()
	m.pause(leader)
	t.pass(t.Cluster.Election + t.TTL/2) // a new leader is elected, and the leases have little time left
	m.resume(leader)
	if t.caps.EarlyFree&locker.EarlyFreeFailover != 0 {
		t.evictedByFailover(observer, locks)
		return
	}
	// Let the renewals that were in flight return, and then block all further ones.
	t.pass(t.TTL / 10)
	for _, net := range nets {
		net.Cut()
	}
	cut := time.Now()
	t.parallel(len(locks), func(i int) {
		_, granted := t.takeOverAnyway(observer, locks[i], cut.Add(t.freedByNext()))
		t.reportedLost(locks[i], granted)
	})
}

// survived verifies that a lease is still held after a failover, and releases it.
func (t *trial) survived(observer, holder locker.Locker, lease locker.Lease) {
	inTime := remaining(lease) >= t.TTL
	t.looked("try a key whose lease had outlasted the failover", inTime)
	if t.failed() || !inTime {
		return
	}
	t.mustBeHeld(observer, lease.Key)
	_ = t.answered(func() error { return holder.Release(t.ctx, lease) })
}

// evictedByFailover verifies that a connected holder whose key was granted to another client
// notices by its next renewal.
func (t *trial) evictedByFailover(observer locker.Locker, locks []*watched) {
	evicted := make([]bool, len(locks))
	t.parallel(len(locks), func(i int) {
		lock := locks[i]
		for end := time.Now().Add(t.TTL); time.Now().Before(end) && lock.Err() == nil; t.pass(t.TTL / 20) {
			next, held := t.try(observer, lock.Key())
			if held {
				continue
			}
			granted := time.Now()
			evicted[i] = true
			if next.Token <= lock.Token() {
				t.Errorf(Fencing, "token %d is not greater than token %d after a failover",
					next.Token, lock.Token())
			}
			t.endsUnrenewed(lock, granted, granted.Add(t.TTL/3+2*t.soon()))
			t.release(observer, next)
			return
		}
	})
	n := 0
	for i := range evicted {
		if evicted[i] {
			n++
		}
	}
	t.Logf("%d of %d locks were revoked when the leader was paused and resumed", n, len(locks))
}

// takeOverAnyway is takeOver during a failover, when calls may fail.
func (t *trial) takeOverAnyway(observer locker.Locker, lock *watched, then time.Time) (lease locker.Lease, granted time.Time) {
	for {
		asked := time.Now()
		req := t.request(lock.Key(), noWait)
		ctx, cancel := t.timeout(t.TTL)
		lease, err := observer.Acquire(ctx, req)
		granted := time.Now()
		cancel()
		if err == nil {
			return lease, granted
		}
		if asked.After(then) {
			t.Fatalf(Liveness, "%q still cannot be acquired %v after it should have expired: %v",
				lock.Key(), asked.Sub(then), err)
		}
		if !errors.Is(err, locker.ErrHeld) {
			ctx, cancel := t.timeout(t.TTL)
			_ = observer.Release(ctx, locker.Lease{Key: req.Key, ID: req.ID}) // if this fails, the request expires
			cancel()
		}
		t.pass(t.TTL / 200)
	}
}
