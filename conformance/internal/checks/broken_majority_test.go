package checks

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// wantClass runs one check, which must pass if class is 0, and otherwise fail with that class and text.
func wantClass(t *testing.T, h Harness, name string, class Class, text string) {
	t.Helper()
	newTestSuite(t, h).runChecks(t.Context(), checksNamed(t, name), func(r Result) {
		passes := class == 0 && r.Outcome == Passed
		fails := r.Outcome == Failed && r.Class == class && strings.Contains(r.Seen, text)
		if !passes && !fails || strings.Contains(r.Seen, "watchdog") {
			t.Errorf("want the class %v and %q, got: %v", class, text, r)
		}
	})
}

func TestMinorityThatRenewsViolatesExclusion(t *testing.T) {
	for name, c := range map[string]struct {
		broken groupFault
		text   string
	}{
		"counts-replies": {groupFault{countsReplies: true}, "a minority renewed"},
		"in-extend":      {groupFault{renewsAlone: true}, "a minority renewed"},
		"in-a-batch":     {groupFault{batchRenewsAlone: true}, "in ExtendBatch"},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) { wantClass(t, groupHarness(c.broken), "majority-down", Exclusion, c.text) })
		})
	}
}

// renewingLeader is a cluster with a TTL of 1 s that goes on renewing for a while after it has lost its majority.
func renewingLeader(election, while time.Duration) Harness {
	g := newGroup(groupFault{})
	h := Harness{TTL: time.Second, Cluster: g.cluster()}
	h.Cluster.Election = election
	h.Open = func(_ context.Context, net *Network) (locker.Locker, error) {
		client := &groupClient{group: g, name: "group"}
		var mu sync.Mutex
		lastMajority := time.Now()
		return net.Wrap(with(client, net, func(f *faulty) {
			f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
				mu.Lock()
				defer mu.Unlock()
				if _, err := g.serving(); err == nil {
					lastMajority = time.Now()
				}
				if time.Since(lastMajority) < while {
					return g.store.Locker().Extend(ctx, lease)
				}
				return client.Extend(ctx, lease)
			}
		})), nil
	}
	return h
}

// A leader that has lost its followers may renew until they could have elected another.
func TestOnlyALeaderMayRenewDuringAnElection(t *testing.T) {
	for name, c := range map[string]struct {
		election, renewsFor time.Duration
		leaderless          bool
		class               Class
	}{
		"within the election": {election: 3 * time.Second, renewsFor: 3 * time.Second},
		"a long election":     {election: time.Minute},
		"election is not set": {renewsFor: time.Second},
		"beyond the election": {election: 3 * time.Second, renewsFor: time.Hour, class: Exclusion},
		"leaderless":          {election: time.Minute, renewsFor: 3 * time.Second, leaderless: true, class: Exclusion},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				h := renewingLeader(c.election, c.renewsFor)
				if c.leaderless {
					h.Cluster.Leader = nil
				}
				wantClass(t, h, "majority-down", c.class, "a minority renewed")
			})
		})
	}
}

// pretendToRenew reports success for every renewal, and no loss.
func pretendToRenew(f *faulty) {
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		lease.Start = time.Now()
		ctx, cancel := context.WithTimeout(ctx, lease.TTL/20)
		defer cancel()
		_, _ = f.Locker.Extend(ctx, lease)
		return lease, nil
	}
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		req.Lost = nil
		return f.Locker.Acquire(ctx, req)
	}
}

// A check that waits for a lock's end must not take a renewal that keeps it for mere lateness.
func TestLockThatOutlivesItsLeaseViolatesExclusion(t *testing.T) {
	pretends := faultyLocker{
		client:   func() fault { return pretendToRenew },
		promises: func(caps *locker.Capabilities) { caps.ReportsLoss = false },
	}
	for _, name := range []string{"healthy-after-loss", "evicted", "break", "restart-without-data"} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) { wantClass(t, pretends.harness(t), name, Exclusion, "is still being renewed") })
		})
	}
}

func TestLockThatOutlivesAResetViolatesExclusion(t *testing.T) {
	pretends := faultyLocker{
		client: always(func(f *faulty) {
			f.Locker = with(f.Locker, f.net, sessions(false))
			pretendToRenew(f)
		}),
		promises: freesOnDisconnect,
	}
	onFakeClock(t, func(t *testing.T) {
		wantClass(t, pretends.harness(t), "evicted-by-reset", Exclusion, "is still being renewed")
	})
}

// freesAtFailover declares that a failover can free its locks.
type freesAtFailover struct{ locker.Locker }

func (f freesAtFailover) Capabilities() locker.Capabilities {
	caps := f.Locker.Capabilities()
	caps.EarlyFree |= locker.EarlyFreeFailover
	return caps
}

func TestLockThatOutlivesAFailoverViolatesExclusion(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := groupHarness(groupFault{forgetsInPause: true})
		open := h.Open
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return freesAtFailover{with(l, net, pretendToRenew)}, err
		}
		wantClass(t, h, "leader-paused", Exclusion, "is still being renewed")
	})
}

func TestLeaderlessClusterIsToldToCopyLeases(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := groupHarness(groupFault{forgetsInPause: true})
		h.Cluster.Leader = nil
		wantClass(t, h, "member-paused", Exclusion, "Extend must copy it")
	})
}

// A counter is one server of a leaderless cluster. It has the last token of the only key.
type counter struct {
	addr *net.UnixAddr

	mu   sync.Mutex
	last uint64
}

// raise stores token if it is greater, or counts a grant if it is 0. It returns the last token.
func (c *counter) raise(token uint64) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if token == 0 {
		c.last++
	}
	c.last = max(c.last, token)
	return c.last
}

type counterConn struct {
	net.Conn
	addr net.Addr
}

func (c counterConn) RemoteAddr() net.Addr { return c.addr }

// call is raise on a new connection.
func (c *counter) call(network *Network, token uint64) (last uint64, _ error) {
	here, there := net.Pipe()
	go func() {
		defer there.Close()
		var token uint64
		if binary.Read(there, binary.BigEndian, &token) == nil {
			_ = binary.Write(there, binary.BigEndian, c.raise(token))
		}
	}()
	conn, err := network.Connect(counterConn{here, c.addr})
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	err = errors.Join(conn.SetDeadline(time.Now().Add(20*time.Millisecond)), binary.Write(conn, binary.BigEndian, token))
	if err == nil {
		err = binary.Read(conn, binary.BigEndian, &last)
	}
	return last, err
}

// A tokenRule makes a token of the counters' replies. WriteBack sends one to all of them.
type tokenRule func(replies []uint64, writeBack func(uint64)) uint64

// countedHarness has a correct lock, whose tokens come from n counters.
func countedHarness(n int, rule tokenRule) Harness {
	store, counters := membackend.NewStore(), make([]*counter, n)
	for i := range counters {
		counters[i] = &counter{addr: &net.UnixAddr{Net: "unix", Name: string(rune('a' + i))}}
	}
	h := Harness{TTL: 500 * time.Millisecond}
	h.Cluster.Members = slices.Repeat([]Server{newGroup(groupFault{}).member(0)}, n)
	h.SeedToken = func(_ context.Context, _ string, token uint64) error {
		for _, c := range counters {
			c.raise(token)
		}
		return nil
	}
	h.Open = func(_ context.Context, network *Network) (locker.Locker, error) {
		broadcast := func(token uint64) (replies []uint64) {
			for _, c := range counters {
				if last, err := c.call(network, token); err == nil {
					replies = append(replies, last)
				}
			}
			return replies
		}
		return with(store.Locker(), network, func(f *faulty) {
			f.opaque = true
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				inner, err := f.Locker.Acquire(ctx, req)
				lease := inner
				lease.State = inner
				switch {
				case err != nil:
				case strings.Contains(req.Key, "/warm/"): // connects, but leaves the counters as they are
					broadcast(1)
				default:
					lease.Token = rule(broadcast(0), func(token uint64) { broadcast(token) })
				}
				return lease, err
			}
			f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
				renewed, err := f.Locker.Extend(ctx, lease.State.(locker.Lease))
				lease.Start = renewed.Start
				return lease, err
			}
			f.release = func(ctx context.Context, lease locker.Lease) error {
				return f.Locker.Release(ctx, lease.State.(locker.Lease))
			}
		}), nil
	}
	return h
}

func TestTokenMustReachAMajority(t *testing.T) {
	for name, c := range map[string]struct {
		rule  tokenRule
		class Class
	}{
		"first-server":     {func(replies []uint64, _ func(uint64)) uint64 { return replies[0] }, Fencing},
		"not-written-back": {func(replies []uint64, _ func(uint64)) uint64 { return slices.Max(replies) }, Fencing},
		"correct": {rule: func(replies []uint64, writeBack func(uint64)) uint64 {
			writeBack(slices.Max(replies))
			return slices.Max(replies)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			for _, members := range []int{3, 5, 7} {
				onFakeClock(t, func(t *testing.T) {
					wantClass(t, countedHarness(members, c.rule), "token-range", c.class, "was granted with token")
				})
			}
		})
	}
}

// sparingHarness has a correct lock on three stores. Its Release stops at a majority, and leaves the third vote to expire.
func sparingHarness() Harness {
	stores := []*membackend.Store{membackend.NewStore(), membackend.NewStore(), membackend.NewStore()}
	var lastToken atomic.Uint64
	h := Harness{TTL: 500 * time.Millisecond}
	h.Cluster.Members = slices.Repeat([]Server{newGroup(groupFault{}).member(0)}, len(stores))
	type vote struct {
		server locker.Locker
		lease  locker.Lease
	}
	release := func(ctx context.Context, votes []vote) (err error) {
		for _, v := range votes[:min(2, len(votes))] {
			err = errors.Join(err, v.server.Release(ctx, v.lease))
		}
		return err
	}
	h.Open = func(_ context.Context, network *Network) (locker.Locker, error) {
		return with(stores[0].Locker(), network, func(f *faulty) {
			f.opaque = true
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				var votes []vote
				for i, store := range stores {
					link := counter{addr: &net.UnixAddr{Net: "unix", Name: strconv.Itoa(i)}}
					if _, err := link.call(network, 0); err != nil {
						continue
					}
					server := store.Locker()
					if lease, err := server.Acquire(ctx, req); err == nil {
						votes = append(votes, vote{server, lease})
					}
				}
				if len(votes) < 2 {
					return locker.Lease{}, errors.Join(locker.ErrHeld, release(ctx, votes))
				}
				lease := votes[0].lease
				lease.Token, lease.State = lastToken.Add(1), votes
				return lease, nil
			}
			f.extend = func(_ context.Context, lease locker.Lease) (locker.Lease, error) { return lease, nil }
			f.release = func(ctx context.Context, lease locker.Lease) error {
				votes, _ := lease.State.([]vote)
				return release(ctx, votes)
			}
		}), nil
	}
	return h
}

func TestReleaseMayStopAtAMajority(t *testing.T) {
	onFakeClock(t, func(t *testing.T) { wantClass(t, sparingHarness(), "token-range", 0, "") })
}
