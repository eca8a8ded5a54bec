package redisbackend_test

import (
	"bufio"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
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
	pair := func(a, b string) string { return fmt.Sprintf("*2\r\n$%d\r\n%s\r\n$%d\r\n%s\r\n", len(a), a, len(b), b) }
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
			reply = pair("config-epoch", fmt.Sprint(report.epoch))
		case "get-master-addr-by-name":
			host, port, _ := net.SplitHostPort(report.primary.Addr)
			reply = pair(host, port)
			s.queries.Add(1)
		}
		if _, err := conn.Write([]byte(reply)); err != nil {
			return
		}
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
				host, port, _ := net.SplitHostPort(primary.Addr)
				servertest.Must(t, direct(t, former).ReplicaOf(t.Context(), host, port).Err())
			} else { // the client still hears the third, with its higher epoch
				servertest.Must(t, former.Kill(t.Context()))
			}
			var lease locker.Lease
			servertest.Eventually(t, "a lock is granted again", func() bool {
				var err error
				lease, err = l.Acquire(t.Context(), try("after"))
				return err == nil
			})
			holding, err := open(t, "redis://"+primary.Addr).Inspect(t.Context(), "after")
			if err != nil || holding.Token != lease.Token {
				t.Errorf("the majority's primary has %+v (%v), want token %d", holding, err, lease.Token)
			}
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
