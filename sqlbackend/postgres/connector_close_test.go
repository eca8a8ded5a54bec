package postgres

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
)

// slowToClose is a connection whose Close takes a moment.
type slowToClose struct {
	net.Conn
	closed atomic.Bool
}

func (c *slowToClose) Close() error {
	time.Sleep(20 * time.Millisecond)
	c.closed.Store(true)
	return nil
}

// database/sql no longer knows a connection that pgx is draining.
func TestCloseWaitsForAbandonedConnections(t *testing.T) {
	config, err := pgx.ParseConfig("postgres://127.0.0.1/db")
	if err != nil {
		t.Fatal(err)
	}
	abandoned := new(slowToClose)
	config.DialFunc = func(context.Context, string, string) (net.Conn, error) { return abandoned, nil }
	c := newConnector(*config)
	if _, err := c.dial(context.WithValue(t.Context(), connecting{}, true), "tcp", "127.0.0.1:5432"); err != nil {
		t.Fatal(err)
	}
	if err := c.Close(); err != nil || !abandoned.closed.Load() {
		t.Errorf("Close = %v, and the connection is closed: %t", err, abandoned.closed.Load())
	}
}
