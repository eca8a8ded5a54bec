package redisbackend_test

import (
	"bufio"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// sentinelReport is what a mockSentinel says about the primary.
type sentinelReport struct {
	primary *servertest.Server
	epoch   int
}

// mockSentinel replies to the queries for a primary, and announces nothing.
type mockSentinel struct {
	addr    string
	report  atomic.Pointer[sentinelReport] // nil while it is partitioned
	queries atomic.Int32
	delay   atomic.Int64 // of each reply that names the primary, as a time.Duration
	peers   atomic.Int32 // the number of other Sentinels that it knows
}

// mockSentinels returns three Sentinels that all give the same report, and their URL.
func mockSentinels(t *testing.T, report sentinelReport) (sentinels []*mockSentinel, rawURL string) {
	t.Helper()
	var addrs []string
	for range 3 {
		s := new(mockSentinel)
		s.report.Store(&report)
		s.addr = fake(t, s.serve)
		sentinels = append(sentinels, s)
		addrs = append(addrs, s.addr)
	}
	return sentinels, "redis+sentinel://" + strings.Join(addrs, ",") + "/main"
}

func (s *mockSentinel) serve(conn net.Conn) {
	array := func(items ...string) string {
		reply := fmt.Sprintf("*%d\r\n", len(items))
		for _, item := range items {
			reply += fmt.Sprintf("$%d\r\n%s\r\n", len(item), item)
		}
		return reply
	}
	for lines := bufio.NewScanner(conn); lines.Scan(); {
		report := s.report.Load()
		if report == nil {
			continue
		}
		var reply string
		switch strings.ToLower(lines.Text()) {
		case "hello", "client", "subscribe":
			reply = "-ERR unknown command\r\n"
		case "ping":
			reply = "+PONG\r\n"
		case "master":
			reply = array("config-epoch", fmt.Sprint(report.epoch), "num-other-sentinels", fmt.Sprint(s.peers.Load()))
		case "get-master-addr-by-name":
			host, port, _ := net.SplitHostPort(report.primary.Addr)
			reply = array(host, port)
			time.Sleep(time.Duration(s.delay.Load()))
			s.queries.Add(1)
		}
		if _, err := conn.Write([]byte(reply)); err != nil {
			return
		}
	}
}

func makeReplica(t *testing.T, server, primary *servertest.Server) {
	t.Helper()
	host, port, _ := net.SplitHostPort(primary.Addr)
	servertest.Must(t, direct(t, server).ReplicaOf(t.Context(), host, port).Err())
}

// startReplicated starts a primary with a replica, which confirms its writes while no majority vouches for it.
func startReplicated(t *testing.T) *servertest.Server {
	t.Helper()
	primary := start(t, "--repl-diskless-sync-delay", "0")
	makeReplica(t, start(t), primary)
	admin := direct(t, primary)
	eventually(t, "the replica confirms writes", func() bool {
		return admin.Publish(t.Context(), "any", "").Err() == nil && admin.Wait(t.Context(), 1, 50*time.Millisecond).Val() == 1
	})
	return primary
}

func wantHeldOn(t *testing.T, server *servertest.Server, lease locker.Lease) {
	t.Helper()
	holding, err := open(t, "redis://"+server.Addr).Inspect(t.Context(), lease.Key)
	if err != nil || holding.Token != lease.Token {
		t.Errorf("the expected primary has %+v (%v), want token %d", holding, err, lease.Token)
	}
}

// Two Sentinels restart from a template at epoch 0. The third is partitioned from them.
func TestFollowsRestartedMajorityOfSentinels(t *testing.T) {
	t.Parallel()
	for name, demote := range map[string]bool{"the former primary is a replica": true, "the former primary is down": false} {
		t.Run(name, func(t *testing.T) {
			if !demote {
				servertest.Long(t) // the majority gets seconds to catch up
			}
			t.Parallel()
			former, primary := start(t), start(t)
			sentinels, rawURL := mockSentinels(t, sentinelReport{former, 3})
			l := open(t, rawURL)
			release(t, l, acquire(t, l, try("before")))

			sentinels[1].report.Store(&sentinelReport{primary, 0})
			sentinels[2].report.Store(&sentinelReport{primary, 0})
			if demote {
				sentinels[0].report.Store(nil)
				makeReplica(t, former, primary)
			} else { // the client still hears the third, with its higher epoch
				servertest.Must(t, former.Kill(t.Context()))
			}
			var lease locker.Lease
			servertest.Eventually(t, "a lock is granted again", func() bool {
				var err error
				lease, err = l.Acquire(t.Context(), try("after"))
				return err == nil
			})
			wantHeldOn(t, primary, lease)
		})
	}
}

// The client is partitioned from the primary and two Sentinels. The third names a server that is writable.
func TestIgnoresStaleMinorityOfSentinels(t *testing.T) {
	t.Parallel()
	for _, epoch := range []int{0, 1} {
		t.Run(fmt.Sprint("the majority has epoch ", epoch), func(t *testing.T) {
			t.Parallel()
			former, primary := start(t), start(t)
			sentinels, rawURL := mockSentinels(t, sentinelReport{primary, epoch})
			l := open(t, rawURL)

			sentinels[0].report.Store(nil)
			sentinels[1].report.Store(nil)
			stale := sentinels[2]
			stale.report.Store(&sentinelReport{former, 0})
			servertest.Must(t, primary.Kill(t.Context()))
			before := stale.queries.Load()
			servertest.Eventually(t, "the stale Sentinel has been asked several times", func() bool {
				if _, err := l.Inspect(t.Context(), "k"); err == nil {
					t.Fatal("a call has reached the stale Sentinel's primary")
				}
				return stale.queries.Load() > before+2
			})
		})
	}
}

// The first Sentinel to reply names another primary than the other two, with a higher epoch.
func TestOpenWhileSentinelsDisagree(t *testing.T) {
	t.Parallel()
	for _, state := range []string{"a primary", "a replica", "down", "a primary, but they are two of five"} {
		t.Run("the server that two name is "+state, func(t *testing.T) {
			t.Parallel()
			older, newer := start(t), startReplicated(t)
			sentinels, rawURL := mockSentinels(t, sentinelReport{older, 0})
			sentinels[0].report.Store(&sentinelReport{newer, 3})
			for _, s := range sentinels[1:] {
				s.delay.Store(int64(200 * time.Millisecond))
			}
			want := newer
			switch state {
			case "a primary":
				want = older
			case "a replica":
				makeReplica(t, older, newer)
			case "down":
				servertest.Must(t, older.Kill(t.Context()))
			default:
				for _, s := range sentinels {
					s.peers.Store(4)
				}
			}
			wantHeldOn(t, want, acquire(t, open(t, rawURL), try("k")))
		})
	}
}

// Two Sentinels go back to a former primary, and the third is partitioned. The holder's primary is healthy.
func TestKeepsPrimaryAgainstMistakenSentinels(t *testing.T) {
	servertest.Long(t) // it outlasts a periodic survey, and the time that a majority gets to catch up
	t.Parallel()
	for _, state := range []string{"a replica", "down", "a primary, but they are two of five"} {
		t.Run("the server that two name is "+state, func(t *testing.T) {
			t.Parallel()
			former, primary := start(t), startReplicated(t)
			sentinels, rawURL := mockSentinels(t, sentinelReport{primary, 3})
			l := open(t, rawURL)
			held := acquire(t, l, try("k"))
			switch state {
			case "a replica":
				makeReplica(t, former, primary)
			case "down":
				servertest.Must(t, former.Kill(t.Context()))
			default:
				for _, s := range sentinels {
					s.peers.Store(4)
				}
			}
			sentinels[0].report.Store(nil)
			sentinels[1].report.Store(&sentinelReport{former, 0})
			sentinels[2].report.Store(&sentinelReport{former, 0})
			for end := time.Now().Add(17 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
				if _, err := l.Extend(t.Context(), held); err != nil {
					t.Fatalf("Extend: %v", err)
				}
			}
		})
	}
}

// balancer returns one address that passes each connection to the next of the Sentinels, and a function
// that closes its connections.
func balancer(t *testing.T, sentinels []*mockSentinel) (addr string, reset func()) {
	t.Helper()
	var accepted atomic.Int32
	var conns sync.Map
	addr = fake(t, func(conn net.Conn) {
		conns.Store(conn, nil)
		sentinels[int(accepted.Add(1))%len(sentinels)].serve(conn)
	})
	return addr, func() {
		for conn := range conns.Range {
			_ = conn.(net.Conn).Close()
		}
	}
}

// The URL has one address for all Sentinels. Their reports have gone back to a former primary.
func TestOneAddressForAllSentinels(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	misled := func(t *testing.T) (l *redisbackend.Backend, sentinels []*mockSentinel, older, newer sentinelReport) {
		t.Helper()
		older, newer = sentinelReport{start(t), 0}, sentinelReport{start(t), 1}
		sentinels, _ = mockSentinels(t, newer)
		for _, s := range sentinels {
			s.peers.Store(2)
		}
		addr, reset := balancer(t, sentinels)
		l = open(t, "redis+sentinel://"+addr+"/main")
		acquire(t, open(t, older.primary.URL), try("only on the older primary"))
		for _, s := range sentinels {
			s.report.Store(&older)
		}
		reset()
		servertest.Eventually(t, "the client follows the older report", func() bool { return usesOlder(t, l) })
		return l, sentinels, older, newer
	}

	t.Run("all agree on the newer one again", func(t *testing.T) {
		t.Parallel()
		l, sentinels, older, newer := misled(t)
		for _, s := range sentinels {
			s.report.Store(&newer)
		}
		makeReplica(t, older.primary, newer.primary)
		var lease locker.Lease
		servertest.Eventually(t, "a lock is granted again", func() bool {
			var err error
			lease, err = l.Acquire(t.Context(), try("k"))
			return err == nil
		})
		wantHeldOn(t, newer.primary, lease)
	})

	t.Run("only the one that the client is connected to names the newer one", func(t *testing.T) {
		t.Parallel()
		l, sentinels, _, newer := misled(t)
		for _, s := range sentinels {
			s.queries.Store(0)
		}
		var connected int
		servertest.Eventually(t, "a periodic survey", func() bool {
			connected = slices.IndexFunc(sentinels, func(s *mockSentinel) bool { return s.queries.Load() > 0 })
			return connected >= 0
		})
		sentinels[connected].report.Store(&newer)
		for end := time.Now().Add(17 * time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
			if !usesOlder(t, l) {
				t.Fatal("the client has left the primary that the others name")
			}
		}
	})
}

func usesOlder(t *testing.T, l *redisbackend.Backend) bool {
	t.Helper()
	holding, err := l.Inspect(t.Context(), "only on the older primary")
	servertest.Must(t, err)
	return holding.Token != 0
}
