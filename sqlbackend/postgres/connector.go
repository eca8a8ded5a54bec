package postgres

import (
	"context"
	"database/sql/driver"
	"net"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// connector makes connections that send a statement in one round trip and keep no session state.
// Closing the database also closes the connections that pgx would drain for another 15 seconds.
type connector struct {
	driver.Connector
	cancel context.CancelFunc
}

func newConnector(config pgx.ConnConfig) connector {
	lifetime, cancel := context.WithCancel(context.Background())
	dial := config.DialFunc
	config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(lifetime, cancel)()
		c, err := dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return &conn{Conn: c, untrack: context.AfterFunc(lifetime, func() { _ = c.Close() })}, nil
	}
	if config.DefaultQueryExecMode != pgx.QueryExecModeSimpleProtocol {
		config.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
	neverPing := stdlib.OptionShouldPing(func(context.Context, stdlib.ShouldPingParams) bool { return false })
	return connector{Connector: stdlib.GetConnector(config, neverPing), cancel: cancel}
}

func (c connector) Close() error {
	c.cancel()
	return nil
}

type conn struct {
	net.Conn
	untrack func() bool
}

func (c *conn) Close() error {
	c.untrack()
	return c.Conn.Close()
}
