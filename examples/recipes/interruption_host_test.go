package recipes_test

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
	_ "github.com/locker/locker/redisbackend"
)

// servers are shared by all scenes. Redis has the locks, and PostgreSQL has the data.
type servers struct {
	redisURL    string
	postgresURL string
	admin       *pgxpool.Pool // for the test's own queries
}

func startServers(t *testing.T) servers {
	s := servers{
		redisURL:    servertest.Redis(t, servertest.RedisOptions{Private: true}).URL,
		postgresURL: servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL,
	}
	var err error
	s.admin, err = pgxpool.New(t.Context(), s.postgresURL)
	must(t, err)
	t.Cleanup(s.admin.Close)
	_, err = s.admin.Exec(t.Context(), pgbackend.GuardTable+";"+paymentsTable)
	must(t, err)
	return s
}

// A host is one process of the application.
type host struct {
	name   string
	key    string // the order, and its lock
	dir    string // for uploads
	client *locker.Client
	pool   *pgxpool.Pool // has one connection
	db     *sql.DB       // uses pool

	network *conformance.Network // leads to the database
	stalled atomic.Bool          // the network is holding a statement back

	// The application reports its progress through these.
	reach         func(context.Context, step) error
	markFailed    func() // the work has failed, and the program goes on
	markRecovered func() // a leader has done its work

	acquired *locker.Lock // by a program that may fail to release it
}

// connect opens the host's Client and pool. The tracer may be nil.
func (h *host) connect(t *testing.T, to servers, tracer pgx.QueryTracer, opts ...locker.Option) {
	config, err := pgxpool.ParseConfig(to.postgresURL)
	must(t, err)
	h.network = conformance.NewNetwork()
	config.MaxConns = 1
	config.ConnConfig.Tracer = tracer
	config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeExec // one packet for each statement
	config.ConnConfig.RuntimeParams["application_name"] = h.session()
	config.ConnConfig.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		if h.stalled.Load() { // pgx's cancel request would race with the statement
			return nil, errors.New("no new connections")
		}
		return h.network.DialContext(ctx, network, addr)
	}
	h.pool, err = pgxpool.NewWithConfig(t.Context(), config)
	must(t, err)
	h.db = stdlib.OpenDBFromPool(h.pool)
	t.Cleanup(func() {
		h.network.Close()
		h.db.Close()
		h.pool.Close()
	})

	h.client, err = locker.Open(t.Context(), to.redisURL, append(opts, locker.WithTTL(2*patience))...)
	must(t, err)
	t.Cleanup(func() { h.client.Close() })
}

// session names the host's connections in pg_stat_activity.
func (h *host) session() string { return h.key + " " + h.name }
