package postgres

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/backend"
)

// connector makes connections that send a statement in one round trip and keep no session state.
//
// After an interrupted statement, pgx sends a cancel request and drains the connection for up to
// 15 seconds. The connector ends that when the database is closed. It also keeps cancel requests
// away from poolers, because PgBouncer 1.18 exits if one of them is cut short.
type connector struct {
	driver.Connector
	netDial pgconn.DialFunc

	lifetime context.Context
	cancel   context.CancelFunc

	probed, direct atomic.Bool
}

// connecting is a context key that tells a new connection from a cancel request.
type connecting struct{}

func newConnector(config pgx.ConnConfig) *connector {
	c := &connector{netDial: config.DialFunc}
	c.lifetime, c.cancel = context.WithCancel(context.Background())
	config.DialFunc = c.dial
	config.ConnectTimeout = cmp.Or(config.ConnectTimeout, 5*time.Second) // per host
	if config.DefaultQueryExecMode != pgx.QueryExecModeSimpleProtocol {
		config.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
	never := func(context.Context, stdlib.ShouldPingParams) bool { return false }
	c.Connector = stdlib.GetConnector(config, stdlib.OptionShouldPing(never), stdlib.OptionAfterConnect(c.probe))
	return c
}

func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(context.WithValue(ctx, connecting{}, true))
	if errors.Is(err, pgconn.ErrReadOnlyConnection) {
		err = backend.Unavailable(err) // no host is the primary yet
	}
	return conn, err
}

// probe detects a pooler on the first connection. A pooler announces a process ID of its own.
func (c *connector) probe(ctx context.Context, conn *pgx.Conn) error {
	if c.probed.Load() {
		return nil
	}
	var pid uint32
	if err := conn.QueryRow(ctx, "SELECT pg_backend_pid()").Scan(&pid); err != nil {
		return err
	}
	c.direct.Store(pid == conn.PgConn().PID())
	c.probed.Store(true)
	return nil
}

func (c *connector) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if ctx.Value(connecting{}) == nil && !c.direct.Load() {
		return nil, errors.New("cancel requests are not sent to a pooler")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.lifetime, cancel)()
	conn, err := c.netDial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return &trackedConn{Conn: conn, untrack: context.AfterFunc(c.lifetime, func() { _ = conn.Close() })}, nil
}

// Close is called by sql.DB.Close.
func (c *connector) Close() error {
	c.cancel()
	return nil
}

type trackedConn struct {
	net.Conn
	untrack func() bool
}

func (c *trackedConn) Close() error {
	c.untrack()
	return c.Conn.Close()
}
