package routine

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

const (
	fleetSize      = 40
	locksPerClient = 10
	fleetPause     = 4 * time.Second
	// aftermath is how many seconds a fleet is watched after an event has begun. It exceeds the TTL.
	aftermath = 16
	// maxRefusals is in how many of those seconds the neighbor may find the server full, including the pause.
	maxRefusals = 11
)

// A fleetServer asks for a password, and has its default limit on connections.
type fleetServer struct {
	open     func(dialFunc) (locker.Locker, error)
	restart  func() error
	neighbor func() error // logs in as another application
	// logins counts the fleet's logins. It is nil if each connection has one.
	logins func() int

	maxLogins int // for each Client and event
	maxConns  int // for each Client, after the aftermath
	// restartFrees means that locks end with their connections.
	restartFrees bool
}

// The fleets run one at a time. Restarting a server or closing a fleet keeps the processors busy, so
// another fleet would open connections just as those are counted.
func TestFleet(t *testing.T) {
	servertest.Long(t)
	logging.Disable() // go-redis reports every failed connection
	t.Run("redis", func(t *testing.T) { playFleet(t, redisForFleet(t)) })
	t.Run("advisory", func(t *testing.T) { playFleet(t, advisoryForFleet(t)) })
	t.Run("postgres-table", func(t *testing.T) { playFleet(t, postgresTableForFleet(t)) })
	t.Run("mariadb-table", func(t *testing.T) { playFleet(t, mariaDBForFleet(t)) })
	t.Run("etcd", func(t *testing.T) { playFleet(t, etcdForFleet(t, false)) })
	t.Run("etcd-own-client", func(t *testing.T) { playFleet(t, etcdForFleet(t, true)) })
}

type fleet struct {
	fleetServer
	net   *network
	dials atomic.Int64 // that have reached the server
	locks [fleetSize][locksPerClient]*locker.Lock
}

func playFleet(t *testing.T, server fleetServer) {
	t.Helper()
	f := &fleet{fleetServer: server, net: newNetwork(t, &deployment{})}
	if f.logins == nil {
		f.logins = func() int { return int(f.dials.Load()) }
	}
	var starting sync.WaitGroup
	for i := range fleetSize {
		starting.Go(func() { report(t, f.start(t, i)) })
		time.Sleep(100 * time.Millisecond)
	}
	starting.Wait()
	if t.Failed() {
		return
	}
	t.Run("pause", func(t *testing.T) {
		f.watch(t, func() { f.net.pause(fleetPause) })
		f.wantAllHeld(t)
	})
	t.Run("restart", func(t *testing.T) {
		f.watch(t, func() { servertest.Must(t, f.restart()) })
		if !f.restartFrees {
			f.wantAllHeld(t)
		}
	})
}

func (f *fleet) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := f.net.dial(ctx, network, addr)
	if err == nil {
		f.dials.Add(1)
	}
	return conn, err
}

// start opens a Client, and takes its locks over one renewal interval, so that each falls due alone.
func (f *fleet) start(t *testing.T, i int) error {
	t.Helper()
	l, err := f.open(f.dial)
	if err != nil {
		return err
	}
	t.Cleanup(func() { _ = l.Close() })
	client, err := locker.New(l)
	if err != nil {
		return err
	}
	t.Cleanup(func() { _ = client.Close() })
	for n := range locksPerClient {
		if f.locks[i][n], err = client.Acquire(t.Context(), fmt.Sprint("fleet/", i, "/", n)); err != nil {
			return err
		}
		// Close would wait for a lock that is not released. The lock may be lost by then.
		t.Cleanup(func() { _ = f.locks[i][n].Release(t.Context()) })
		time.Sleep(5 * time.Second / locksPerClient)
	}
	return nil
}

// watch causes an event, and checks what the fleet then costs the server.
func (f *fleet) watch(t *testing.T, event func()) {
	t.Helper()
	before := f.logins()
	event()
	refusals := 0
	for range aftermath {
		time.Sleep(time.Second)
		if f.neighbor() != nil {
			refusals++
		}
	}
	logins, conns := f.logins()-before, 0
	f.net.each(anyAddress, func(*link) { conns++ })
	wantAtMost(t, "logins", logins, fleetSize*f.maxLogins)
	wantAtMost(t, "connections that stay open", conns, fleetSize*f.maxConns)
	wantAtMost(t, "refused logins of the neighbor", refusals, maxRefusals)
}

func wantAtMost(t *testing.T, what string, got, limit int) {
	t.Helper()
	if got > limit {
		t.Errorf("%d %s, want at most %d", got, what, limit)
	} else {
		t.Logf("%d %s", got, what)
	}
}

func (f *fleet) wantAllHeld(t *testing.T) {
	t.Helper()
	var all []*locker.Lock
	for _, locks := range f.locks {
		all = append(all, locks[:]...)
	}
	report(t, losses(all))
}
