package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// group is an in-memory cluster of three members that share one store. Its groupFault decides what
// happens when a member fails.
type group struct {
	broken groupFault

	mu     sync.Mutex
	store  *membackend.Store
	minor  *membackend.Store // the store that an isolated member wrongly uses
	down   [3]bool
	paused [3]bool
	alone  [3]bool // partitioned from the others
	leader int
}

// groupFault is a set of planted cluster bugs.
type groupFault struct {
	forgetsWithMember bool // the locks are lost when a member is killed
	asksThePaused     bool // a call to a paused member is not retried on another
	forgetsWhenMoved  bool // a new leader starts without locks
	forgetsInCrash    bool // the same, but only after the old leader was killed
	forgetsInPause    bool // or paused
	forgetsCutOff     bool // or isolated
	extendsAlone      bool // an isolated leader keeps renewing leases
	servesAlone       bool // a minority grants locks
	countsReplies     bool // the members that are up count as all, and go on with their locks
	renewsAlone       bool // one member's reply renews a lease
	batchRenewsAlone  bool // the same, but only in ExtendBatch
}

func newGroup(broken groupFault) *group {
	return &group{broken: broken, store: membackend.NewStore(), minor: membackend.NewStore()}
}

// change sets a member's state, and moves the leadership to a working member.
func (g *group) change(set func()) {
	g.mu.Lock()
	defer g.mu.Unlock()
	set()
	for i := 0; i < 3 && (g.down[g.leader] || g.paused[g.leader] || g.alone[g.leader]); i++ {
		g.leader = (g.leader + 1) % 3
	}
}

// forget drops all locks if the bug is planted. Holders notice at their next renewal, and tokens
// keep increasing.
func (g *group) forget(really bool) {
	if really {
		for _, h := range g.store.Holdings() {
			g.store.Expire(h.Key)
		}
	}
}

func (g *group) member(i int) Server {
	return Server{
		Kill: func(context.Context) error {
			g.change(func() {
				g.forget(g.broken.forgetsWithMember && g.leader != i || g.broken.forgetsInCrash && g.leader == i)
				g.down[i] = true
			})
			return nil
		},
		Start: func(context.Context) error { g.change(func() { g.down[i] = false }); return nil },
		Pause: func(context.Context) error {
			g.change(func() {
				g.forget(g.broken.forgetsInPause && g.leader == i)
				g.paused[i] = true
			})
			return nil
		},
		Resume: func(context.Context) error { g.change(func() { g.paused[i] = false }); return nil },
	}
}

// cluster returns the group's Harness.Cluster.
func (g *group) cluster() Cluster {
	return Cluster{
		Members: []Server{g.member(0), g.member(1), g.member(2)},
		Leader: func(context.Context) (int, error) {
			g.mu.Lock()
			defer g.mu.Unlock()
			return g.leader, nil
		},
		MoveLeader: func(context.Context) error {
			g.change(func() {
				g.forget(g.broken.forgetsWhenMoved)
				g.leader = (g.leader + 1) % 3
			})
			return nil
		},
		Isolate: func(_ context.Context, i int) error {
			g.change(func() {
				g.forget(g.broken.forgetsCutOff && g.leader == i)
				g.alone[i] = true
			})
			return nil
		},
		Rejoin:   func(_ context.Context, i int) error { g.change(func() { g.alone[i] = false }); return nil },
		Election: 100 * time.Millisecond,
	}
}

var (
	errNoMajority = errors.New("most members are down")
	errNoAnswer   = errors.New("the member that was asked stands still")
)

// serving returns the store that handles requests now.
func (g *group) serving() (*membackend.Store, error) {
	g.mu.Lock()
	up := 0
	for i := range g.down {
		if !g.down[i] && !g.paused[i] && !g.alone[i] {
			up++
		}
	}
	stuck := g.broken.asksThePaused && (g.paused[0] || g.paused[1] || g.paused[2])
	g.mu.Unlock()
	switch {
	case stuck:
		return nil, errNoAnswer
	case up >= 2, g.broken.countsReplies:
		return g.store, nil
	case g.broken.servesAlone:
		return g.minor, nil
	default:
		return nil, errNoMajority
	}
}

func (g *group) isolated() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.alone[0] || g.alone[1] || g.alone[2]
}

// groupClient is one client of a group.
type groupClient struct {
	group *group
	name  string
}

func (c *groupClient) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	store, err := c.group.serving()
	if err != nil {
		return locker.Lease{}, &locker.Error{Op: "acquire", Key: req.Key, Backend: c.name, Err: err}
	}
	return store.Locker().Acquire(ctx, req)
}

func (c *groupClient) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if c.group.broken.extendsAlone && c.group.isolated() {
		lease.Start = time.Now()
		return lease, nil
	}
	if c.group.broken.renewsAlone {
		return c.group.store.Locker().Extend(ctx, lease)
	}
	store, err := c.group.serving()
	if err == nil && store == c.group.minor {
		err = errNoMajority
	}
	if err != nil {
		return lease, &locker.Error{Op: "extend", Key: lease.Key, Backend: c.name, Err: err}
	}
	return store.Locker().Extend(ctx, lease)
}

func (c *groupClient) BatchLimit(l locker.Locker) int {
	if l != c || !c.group.broken.batchRenewsAlone {
		return 0
	}
	return 10
}

func (c *groupClient) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		results[i].Lease, results[i].Err = c.group.store.Locker().Extend(ctx, lease)
	}
	return results
}

func (c *groupClient) Release(ctx context.Context, lease locker.Lease) error {
	store, err := c.group.serving()
	if err != nil {
		return &locker.Error{Op: "release", Key: lease.Key, Backend: c.name, Err: err}
	}
	return store.Locker().Release(ctx, lease)
}

func (c *groupClient) Capabilities() locker.Capabilities {
	caps := c.group.store.Locker().Capabilities()
	caps.Backend = c.name
	caps.ReportsLoss = false
	return caps
}

func (c *groupClient) Close() error { return nil }

func groupHarness(broken groupFault) Harness {
	g := newGroup(broken)
	return Harness{
		TTL: 500 * time.Millisecond,
		Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return net.Wrap(&groupClient{group: g, name: "group"}), nil
		},
		Cluster: g.cluster(),
	}
}

// brokenClusters lists the bugs that each cluster check must catch.
var brokenClusters = map[string][]groupFault{
	"member-down":     {{forgetsWithMember: true}},
	"member-paused":   {{asksThePaused: true}},
	"leader-moved":    {{forgetsWhenMoved: true}},
	"leader-crash":    {{forgetsInCrash: true}},
	"leader-paused":   {{forgetsInPause: true}},
	"leader-isolated": {{forgetsCutOff: true}, {extendsAlone: true}},
	"majority-down":   {{servesAlone: true}},
}

// TestBrokenClusters verifies that each cluster check fails on its bugs, and passes without them.
func TestBrokenClusters(t *testing.T) {
	servertest.Long(t)
	for name, faults := range brokenClusters {
		for i, fault := range append(faults, groupFault{}) {
			broken := i < len(faults)
			t.Run(fmt.Sprintf("%s/broken=%t#%d", name, broken, i), func(t *testing.T) {
				want := Passed
				if broken {
					want = Failed
				}
				onFakeClock(t, func(t *testing.T) {
					newTestSuite(t, groupHarness(fault)).runChecks(t.Context(), checksNamed(t, name), func(r Result) {
						switch {
						case r.Outcome != want:
							t.Errorf("it %v, but should have %v: %v", r.Outcome, want, r)
						case strings.Contains(r.Seen, "watchdog"):
							t.Errorf("it failed, but by hanging: %v", r)
						default:
							t.Log(r)
						}
					})
				})
			})
		}
	}
}
