package sqlbackend_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"flag"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/sqlbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

func TestMain(m *testing.M) {
	pgtest.Serve()
	server, err := servertest.StartPostgres(context.Background(), servertest.PostgresOptions{Private: true})
	if err != nil {
		_ = flag.Set("test.skip", "^Example") // examples cannot skip themselves
	} else {
		defer func() { _ = server.Stop() }()
		databaseURL = server.URL
	}
	m.Run()
}

// databaseURL is the server for the examples.
var databaseURL string

// database is a private server with an administrator's connection pool.
type database struct {
	*sql.DB
	server  *servertest.Server
	dialect sqlbackend.Dialect
	url     string // ends in a parameter
}

func startPostgres(t *testing.T, args ...string) database {
	t.Helper()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true, Args: args})
	return database{DB: openDB(t, "pgx", server.URL), server: server, dialect: sqlbackend.Postgres, url: tableURL(server)}
}

func startMariaDB(t *testing.T, args ...string) database {
	t.Helper()
	return mysqlDatabase(t, servertest.MariaDB(t, servertest.MariaDBOptions{Args: args}))
}

// startMySQL makes the test a long one, because MySQL takes seconds to start.
func startMySQL(t *testing.T, args ...string) database {
	t.Helper()
	servertest.Long(t)
	return mysqlDatabase(t, servertest.MySQL(t, args...))
}

func mysqlDatabase(t *testing.T, server *servertest.Server) database {
	t.Helper()
	db := openDB(t, "mysql", "root@tcp("+server.Addr+")/test?autocommit=1&clientFoundRows=true")
	return database{DB: db, server: server, dialect: sqlbackend.MySQL, url: server.URL}
}

type starter func(t *testing.T, args ...string) database

var (
	mysqlServers = map[string]starter{"MariaDB": startMariaDB, "MySQL": startMySQL}
	allServers   = map[string]starter{"Postgres": startPostgres, "MariaDB": startMariaDB, "MySQL": startMySQL}
)

// each runs the test in parallel on a new server of each kind.
func each(t *testing.T, servers map[string]starter, test func(*testing.T, database)) {
	t.Helper()
	t.Parallel()
	for name, start := range servers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, start(t))
		})
	}
}

// These defaults must make no difference.
var (
	oddPostgres = []string{"-c", "default_transaction_isolation=serializable", "-c", "timezone=Asia/Kathmandu"}
	oddMariaDB  = []string{
		"--transaction-isolation=SERIALIZABLE", "--default-time-zone=-09:30", "--autocommit=0",
		"--character-set-server=latin1", "--collation-server=latin1_swedish_ci",
		"--sql-mode=ANSI,NO_BACKSLASH_ESCAPES", "--default-storage-engine=MyISAM",
	}
)

func tableURL(server *servertest.Server) string {
	return strings.Replace(server.URL, "://", "+table://", 1)
}

func openDB(t *testing.T, driver, source string) *sql.DB {
	t.Helper()
	db, err := sql.Open(driver, source)
	check(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

func (d database) exec(t *testing.T, statement string) {
	t.Helper()
	_, err := d.ExecContext(t.Context(), statement)
	check(t, err)
}

func (d database) count(t *testing.T, table string) (rows int) {
	t.Helper()
	check(t, d.QueryRowContext(t.Context(), "SELECT count(*) FROM "+table).Scan(&rows))
	return rows
}

func open(t *testing.T, url string, cfg locker.Config) *sqlbackend.Backend {
	t.Helper()
	l, err := locker.OpenLocker(t.Context(), url, cfg)
	check(t, err)
	t.Cleanup(func() { _ = l.Close() })
	return l.(*sqlbackend.Backend)
}

func request(key string) locker.Request {
	return locker.Request{Key: key, ID: rand.Text(), TTL: time.Minute, NoWait: true}
}

func acquire(t *testing.T, l locker.Locker, key string) locker.Lease {
	t.Helper()
	lease, err := l.Acquire(t.Context(), request(key))
	check(t, err)
	return lease
}

var check = servertest.Must

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error that contains %q", err, text)
	}
}
