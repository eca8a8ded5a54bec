package postgres

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/pglogin"
	"github.com/locker/locker/internal/backend/pgurl"
	"github.com/locker/locker/sqlbackend/internal/opener"
)

// connector makes connections that send a statement in one round trip and leave no state on a pooler.
//
// After an interrupted statement, pgx sends a cancel request and drains the connection for up to
// 15 seconds. The connector ends that when the database is closed. It also keeps cancel requests
// away from poolers, because PgBouncer 1.18 exits if one of them is cut short.
type connector struct {
	hosts   []driver.Connector
	first   atomic.Int64 // the host to try first
	netDial pgconn.DialFunc

	lifetime context.Context
	cancel   context.CancelFunc
	open     sync.Map // set of the *trackedConns that are not closed yet

	limitLockWait bool         // the URL does not set lock_timeout
	probed        atomic.Bool  // a connection has shown what is at the other end
	direct        atomic.Bool  // that is the server itself, and not a pooler
	unprepared    atomic.Bool  // see preparingConn
	numbered      atomic.Int64 // how many preparingConns there have been
}

// hostTimeout is the connect timeout if there are several hosts. It leaves time to renew on the next.
const hostTimeout = 2 * time.Second

// connecting is a context key that tells a new connection from a cancel request.
type connecting struct{}

func newConnector(config pgx.ConnConfig) *connector {
	c := &connector{netDial: config.DialFunc}
	c.lifetime, c.cancel = context.WithCancel(context.Background())
	config.DialFunc = c.dial
	config.OnNotice = noteCanceledWait
	inParams := config.RuntimeParams["lock_timeout"] != ""
	inOptions := strings.Contains(config.RuntimeParams["options"], "lock_timeout")
	c.limitLockWait = !inParams && !inOptions
	c.unprepared.Store(config.DefaultQueryExecMode != pgx.QueryExecModeCacheStatement) // the URL's choice
	if config.DefaultQueryExecMode != pgx.QueryExecModeSimpleProtocol {
		config.DefaultQueryExecMode = pgx.QueryExecModeExec
	}
	// Neither mode uses pgx's caches, which take 60 kB a connection.
	config.StatementCacheCapacity = 0
	config.DescriptionCacheCapacity = 0
	hosts := splitHosts(config)
	timeout := opener.ConnectTimeout
	if len(hosts) > 1 {
		timeout = hostTimeout
	}
	never := func(context.Context, stdlib.ShouldPingParams) bool { return false }
	reloadTLS := stdlib.OptionBeforeConnect(pgurl.ReloadTLS(&config))
	for _, host := range hosts {
		host.ConnectTimeout = cmp.Or(host.ConnectTimeout, timeout)
		c.hosts = append(c.hosts, stdlib.GetConnector(host, reloadTLS, stdlib.OptionShouldPing(never), stdlib.OptionAfterConnect(c.setUp)))
	}
	return c
}

// splitHosts returns a configuration for each host. A host may have fallbacks with other TLS settings.
func splitHosts(config pgx.ConnConfig) []pgx.ConnConfig {
	var hosts []pgx.ConnConfig
	for i, f := range pgurl.Attempts(&config.Config) {
		sameHost := f.Host == config.Host && f.Port == config.Port // as the previous one
		if i > 0 && sameHost {
			last := &hosts[len(hosts)-1]
			last.Fallbacks = append(last.Fallbacks, f)
			continue
		}
		config.Host = f.Host
		config.Port = f.Port
		config.TLSConfig = f.TLSConfig
		config.Fallbacks = nil
		hosts = append(hosts, config)
	}
	return hosts
}

func (c *connector) Driver() driver.Driver { return c.hosts[0].Driver() }

// Connect starts with the host after the last one that failed, so that a silent host delays only one
// connection.
func (c *connector) Connect(ctx context.Context) (driver.Conn, error) {
	var errs []error
	n := int64(len(c.hosts))
	first := c.first.Load()
	for i := range n {
		host := (first + i) % n
		conn, err := c.hosts[host].Connect(context.WithValue(ctx, connecting{}, true))
		if err == nil {
			c.first.Store(host)
			return c.wrap(conn), nil
		}
		c.first.CompareAndSwap(host, (host+1)%n)
		if errors.Is(err, pgconn.ErrReadOnlyConnection) {
			err = backend.Unavailable(err) // it is not the primary yet
		}
		errs = append(errs, err)
		if ctx.Err() != nil {
			break
		}
	}
	return nil, errors.Join(errs...)
}

// LoginRefused implements [opener.Connector].
func (c *connector) LoginRefused(err error) bool { return pglogin.Refused(err) }

// wrap fits a new connection to what is at its other end.
func (c *connector) wrap(conn driver.Conn) driver.Conn {
	plain, ok := conn.(*stdlib.Conn)
	switch {
	case ok && c.direct.Load():
		return &preparingConn{
			batchConn: batchConn{noticingConn: noticingConn{plain}}, number: c.numbered.Add(1), unprepared: &c.unprepared,
			uses: map[string]int{}, names: map[string]string{},
		}
	case ok && c.limitLockWait:
		return &pooledConn{batchConn{noticingConn: noticingConn{plain}}}
	case ok:
		return noticingConn{plain}
	}
	return conn
}

func (c *connector) setUp(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, conn.Config().ConnectTimeout)
	defer cancel()
	err := c.probe(ctx, conn)
	limitSession := c.limitLockWait && c.direct.Load() // behind a pooler, pooledConn limits each statement
	if err == nil && limitSession {
		_, err = conn.Exec(ctx, "SET lock_timeout = "+lockWaitMillis)
	}
	if err != nil {
		_ = conn.Close(ctx) // err says more
	}
	return err
}

// probe detects a pooler on the first connection.
func (c *connector) probe(ctx context.Context, conn *pgx.Conn) error {
	if c.probed.Load() {
		return nil
	}
	direct, err := isDirect(ctx, conn)
	if err != nil {
		return err
	}
	c.direct.Store(direct)
	c.probed.Store(true)
	return nil
}

func (c *connector) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	isCancelRequest := ctx.Value(connecting{}) == nil
	if isCancelRequest && !c.direct.Load() {
		return nil, errors.New("cancel requests are not sent to a pooler")
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.lifetime, cancel)()
	conn, err := c.netDial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	tracked := &trackedConn{Conn: conn, open: &c.open}
	c.open.Store(tracked, nil)
	if c.lifetime.Err() != nil { // Close may have missed it
		_ = tracked.Close()
		return nil, net.ErrClosed
	}
	return tracked, nil
}

// Close is called by sql.DB.Close. It closes the connections that pgx is still draining.
func (c *connector) Close() error {
	c.cancel()
	for conn := range c.open.Range {
		_ = conn.(*trackedConn).Close() // pgx may have closed it meanwhile
	}
	return nil
}

type trackedConn struct {
	net.Conn
	open *sync.Map
}

func (c *trackedConn) Close() error {
	defer c.open.Delete(c)
	return c.Conn.Close()
}
