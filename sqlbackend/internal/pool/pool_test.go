package pool

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// slowCloser opens connections whose Close waits until resume is closed.
type slowCloser struct {
	driver.Connector
	closing chan struct{} // gets a value when a Close begins
	resume  chan struct{}
}

func (c slowCloser) Connect(context.Context) (driver.Conn, error) { return &slowConn{closer: c}, nil }

type slowConn struct {
	driver.Conn
	closer slowCloser
	closed atomic.Bool
}

func (c *slowConn) Close() error {
	c.closed.Store(true)
	c.closer.closing <- struct{}{}
	<-c.closer.resume
	return nil
}

func TestOverlappingDropsCloseNoPooledConnection(t *testing.T) {
	const conns = 4
	closer := slowCloser{closing: make(chan struct{}, 2*conns), resume: make(chan struct{})}
	p := &Pool{db: sql.OpenDB(closer), idleLimit: conns}
	defer p.db.Close()
	p.db.SetMaxIdleConns(conns)
	var lent [conns]*sql.Conn
	for i := range lent {
		var err error
		lent[i], err = p.db.Conn(t.Context())
		servertest.Must(t, err)
	}
	servertest.Must(t, lent[0].Close())
	servertest.Must(t, lent[1].Close())

	var running sync.WaitGroup
	running.Go(func() { p.closeIdleBeyond(0) })
	servertest.Receive(t, closer.closing)
	// These calls may block, so each only gets the time to do its harm.
	for _, step := range []func(){
		func() { p.closeIdleBeyond(0) },
		func() { _ = lent[2].Close() },
		func() { _ = lent[3].Close() },
	} {
		running.Go(step)
		time.Sleep(20 * time.Millisecond)
	}
	close(closer.resume)
	running.Wait()

	for range p.db.Stats().Idle {
		conn, err := p.db.Conn(t.Context())
		servertest.Must(t, err)
		defer conn.Close()
		servertest.Must(t, conn.Raw(func(driverConn any) error {
			if c, ok := driverConn.(*slowConn); !ok || c.closed.Load() {
				t.Error("the pool has lent a closed connection")
			}
			return nil
		}))
	}
	if stats := p.db.Stats(); stats.OpenConnections != stats.InUse {
		t.Errorf("%d connections are open, but %d can be lent", stats.OpenConnections, stats.InUse)
	}
}
