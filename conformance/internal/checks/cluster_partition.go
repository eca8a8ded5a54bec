package checks

import (
	"context"
	"time"

	"github.com/locker/locker"
)

var isolatedChecks = []check{
	{
		name: "leader-isolated",
		clause: "A leader partitioned from its followers does not extend a lock that the new leader " +
			"can grant. A lock whose lease outlasts the election stays held.",
		needs:      needCluster | needLeader | needIsolate,
		disruptive: true,
		run:        leaderIsolated,
	},
}

// isolate partitions a member from the others, until rejoin is called or the check ends.
func (t *trial) isolate(member int) (rejoin func()) {
	t.disrupt(serverStall, "Isolate of a member", func(ctx context.Context) error { return t.Cluster.Isolate(ctx, member) })
	isolated := true
	t.cleanup(func() {
		if isolated {
			ctx, cancel := context.WithTimeout(context.WithoutCancel(t.ctx), 100*t.slack)
			defer cancel()
			if err := t.Cluster.Rejoin(ctx, member); err != nil {
				t.Errorf(Hygiene, "Cluster.Rejoin of member %d: %v", member, err)
			}
		}
	})
	return func() {
		t.outside("Rejoin of a member", func(ctx context.Context) error { return t.Cluster.Rejoin(ctx, member) })
		isolated = false
	}
}

func leaderIsolated(t *trial) {
	m := t.members()
	observer, _ := t.open()
	lasting := t.outlastingElection()
	client, spy, _ := t.spied(locker.WithTTL(lasting))
	held := t.hold(client, t.key("held"))
	locks := make([]*watched, 10)
	nets := make([]*Network, len(locks))
	for i := range locks {
		var client *locker.Client
		client, nets[i] = t.client()
		locks[i] = t.hold(client, t.key(word(8)))
	}
	leader := m.leader()
	rejoin := t.isolate(leader)
	isolated := time.Now()
	alone := t.Cluster.Election + t.TTL/2 // until a new leader is elected and the leases have little time left
	var renewals int64
	// The observer polls from the start, while the holders may still reach the old leader.
	t.parallel(len(locks)+1, func(i int) {
		if i == len(locks) {
			t.pass(alone)
			renewals = spy.renewals.Load()
			for _, net := range nets {
				net.Cut()
			}
			return
		}
		next, granted := t.takeOverAnyway(observer, locks[i], isolated.Add(alone+t.freedByNext()))
		t.reportedLost(locks[i], granted)
		if next.Token <= locks[i].Token() {
			t.Errorf(Fencing, "token %d is not greater than token %d after the leader was isolated",
				next.Token, locks[i].Token())
		}
	})
	if next := m.leader(); next == leader {
		t.Fatalf(Hygiene, "the leader did not change after Cluster.Isolate")
	}
	t.eventually(time.Until(isolated.Add(lasting)), "a lock is renewed under another leader", func() bool { return spy.renewals.Load() > renewals })
	rejoin()
	t.mustBeHeld(observer, held.Key())
	if err := held.Release(t.ctx); err != nil {
		t.Errorf(Liveness, "releasing a held lock: %v", err)
	}
}
