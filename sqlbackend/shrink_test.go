package sqlbackend_test

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// lag delays each request on the connections that it dials.
type lag struct{ delay atomic.Int64 }

func (l *lag) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	return laggingConn{conn, l}, err
}

type laggingConn struct {
	net.Conn
	lag *lag
}

func (c laggingConn) Write(p []byte) (int, error) {
	time.Sleep(time.Duration(c.lag.delay.Load()))
	return c.Conn.Write(p)
}

// The test is not parallel, because a reply that is slow by chance would count as trouble.
func TestSurplusConnections(t *testing.T) {
	servertest.Long(t)
	d := startPostgres(t)
	const opened, quick, distant, slow = 6, 0, 65 * time.Millisecond, 300 * time.Millisecond
	fromURL := func(l *lag) *sqlbackend.Backend { return open(t, d.url, locker.Config{Dial: l.dial}) }
	slowToOpen := func(l *lag) *sqlbackend.Backend {
		l.delay.Store(int64(slow))
		defer l.delay.Store(quick)
		return fromURL(l)
	}
	onGivenDB := func(l *lag) *sqlbackend.Backend {
		config, err := pgx.ParseConfig(d.server.URL)
		check(t, err)
		config.DialFunc = l.dial
		given := stdlib.OpenDB(*config)
		given.SetMaxIdleConns(8)
		b, err := sqlbackend.New(t.Context(), given, d.dialect, sqlbackend.Options{OwnsDB: true})
		check(t, err)
		t.Cleanup(func() { _ = b.Close() })
		return b
	}

	var all sync.WaitGroup
	for name, test := range map[string]struct {
		open   func(*lag) *sqlbackend.Backend
		delays []time.Duration // one for each lock
		kept   int
	}{
		"after-trouble":           {fromURL, []time.Duration{slow, quick}, 1},
		"after-a-burst":           {fromURL, []time.Duration{quick}, opened},
		"after-a-slow-open":       {slowToOpen, []time.Duration{quick}, opened},
		"after-preparing":         {fromURL, slices.Repeat([]time.Duration{distant}, 10), opened},
		"on-a-slow-server":        {fromURL, []time.Duration{slow}, opened},
		"on-the-applications-own": {onGivenDB, []time.Duration{slow, quick}, opened},
	} {
		network := new(lag)
		b := test.open(network)
		all.Go(func() {
			t.Run(name, func(t *testing.T) {
				openIdle(t, b, opened)
				for _, delay := range test.delays {
					network.delay.Store(int64(delay))
					servertest.Release(t, b, acquire(t, b, name))
				}
				wantOpenAfter(t, b, 9*time.Second, test.kept) // longer than a surplus is kept
				openIdle(t, b, opened)                        // a burst after the trouble
				wantOpenAfter(t, b, time.Second, opened)
			})
		})
	}
	all.Wait()
}

func wantOpenAfter(t *testing.T, b *sqlbackend.Backend, d time.Duration, want int) {
	t.Helper()
	time.Sleep(d)
	if got := b.DB().Stats().OpenConnections; got != want {
		t.Errorf("%d connections are open after %v, want %d", got, d, want)
	}
}

// openIdle leaves n idle connections in the Backend's pool.
func openIdle(t *testing.T, b *sqlbackend.Backend, n int) {
	t.Helper()
	for range n {
		conn, err := b.DB().Conn(t.Context())
		check(t, err)
		defer conn.Close()
	}
}
