package routine

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/go-sql-driver/mysql"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/sqlbackend"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// postgres is a server that is reached through two endpoints.
type postgres struct {
	*deployment
	server   *servertest.Server
	admin    *sql.DB
	password password
}

func startPostgres(t *testing.T, useTLS bool) *postgres {
	t.Helper()
	server := servertest.Postgres(t, servertest.PostgresOptions{
		TLS:  useTLS,
		Args: []string{"-c", "max_connections=400", "-c", "password_encryption=md5"},
		HBA:  "local all all trust\nhost all " + appUser + " 127.0.0.1/32 md5\nhost all all 127.0.0.1/32 trust\n",
	})
	p := &postgres{server: server, admin: openDB(t, "pgx", server.URL+"&default_transaction_read_only=off")}
	exec(t, p.admin, fmt.Sprintf("CREATE ROLE %s SUPERUSER LOGIN PASSWORD '%s'", appUser, p.password.rotate()))
	balancer := strings.Replace(server.Addr, "127.0.0.1", "127.0.0.2", 1) // only a name, which the network resolves
	p.deployment = &deployment{
		outlastsPause: true,

		url:      strings.Replace(server.URL, "@", "@"+balancer+",", 1),
		endpoint: balancer, behindEndpoint: server.Addr,
		switchover: action{once: true, play: p.demoteOpenSessions},
		rotate: action{play: func(s *scene) {
			exec(s.t, p.admin, fmt.Sprintf("ALTER ROLE %s PASSWORD '%s'", appUser, p.password.rotate()))
		}},
		reload: action{once: true, play: func(s *scene) {
			exec(s.t, p.admin, "ALTER SYSTEM SET idle_session_timeout = '1h'", "SELECT pg_reload_conf()")
		}},
	}
	if useTLS {
		p.url = strings.Replace(p.url, "sslmode=disable", "sslmode=require", 1)
	}
	return p
}

// demoteOpenSessions makes the open sessions read-only while new ones can write. To a client, that
// is a switchover after which the former primary is fenced and the name leads to its successor.
func (p *postgres) demoteOpenSessions(s *scene) {
	witness := openDB(s.t, "pgx", p.server.URL)
	await := func(want string) {
		servertest.Eventually(s.t, "the setting is reloaded", func() bool {
			var got string
			servertest.Must(s.t, witness.QueryRowContext(context.Background(), "SHOW default_transaction_read_only").Scan(&got))
			return got == want
		})
	}
	await("off")
	exec(s.t, p.admin, "ALTER ROLE ALL SET default_transaction_read_only = off",
		"ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
	await("on")
	s.t.Cleanup(func() {
		exec(s.t, p.admin, "ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()",
			"ALTER ROLE ALL RESET default_transaction_read_only")
		await("off")
	})
}

// logIn is the application's hook that supplies its current credentials.
func (p *postgres) logIn(_ context.Context, config *pgx.ConnConfig) error {
	config.User, config.Password = appUser, p.password.get()
	return nil
}

func pgxConfig(t *testing.T, rawURL string, dial dialFunc) *pgx.ConnConfig {
	t.Helper()
	config, err := pgx.ParseConfig(rawURL)
	servertest.Must(t, err)
	config.DialFunc = dial
	return config
}

// noPing saves the round trip with which pgx checks a connection before it reuses it.
var noPing = stdlib.OptionShouldPing(func(context.Context, stdlib.ShouldPingParams) bool { return false })

func startAdvisory(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	p := startPostgres(t, useTLS)
	p.urlTimesOut, p.ownTimesOut = true, true
	p.lacks = "List"
	p.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		b, err := pgbackend.New(t.Context(), pgxConfig(t, p.url, dial), pgbackend.Options{BeforeConnect: pgbackend.ConnectHookFunc(p.logIn)})
		return ownClient{Locker: b}, err
	}
	return p.deployment
}

func startPostgresTable(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	p := startPostgres(t, useTLS)
	driverURL := p.url
	p.url = tableURL(driverURL)
	p.block = lockRow(p.admin, "$1")
	p.switchover.keepsLocks = true // unlike an advisory lock, a row outlives its session
	p.onOwnClient = onPgxPool(driverURL, stdlib.OptionBeforeConnect(p.logIn))
	p.forSlowServer = func() *deployment {
		tuned := *p.deployment
		// A login takes longer than the 2 s that each of two hosts gets. And a call that happens to prepare
		// its statement needs up to three more round trips.
		tuned.url += "&connect_timeout=6&default_query_exec_mode=exec"
		tuned.onOwnClient = onPgxPool(driverURL+"&default_query_exec_mode=exec", stdlib.OptionBeforeConnect(p.logIn), noPing)
		return &tuned
	}
	return p.deployment
}

func startPgBouncerTable(t *testing.T, _ bool) *deployment {
	t.Helper()
	p := startPostgres(t, false)
	pooler := servertest.PgBouncer(t, p.server, "transaction", "max_client_conn = 1000")
	driverURL := pooler.URL + "&default_query_exec_mode=exec"
	d := &deployment{
		outlastsPause: true,

		url: tableURL(pooler.URL), block: lockRow(p.admin, "$1"), reload: p.reload,
		onOwnClient: onPgxPool(driverURL),
	}
	d.forSlowServer = func() *deployment {
		tuned := *d
		tuned.onOwnClient = onPgxPool(driverURL, noPing)
		return &tuned
	}
	return d
}

func onPgxPool(driverURL string, opts ...stdlib.OptionOpenDB) func(*testing.T, dialFunc) (ownClient, error) {
	return func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		return onDB(t, stdlib.OpenDB(*pgxConfig(t, driverURL, dial), opts...), sqlbackend.Postgres)
	}
}

func tableURL(driverURL string) string { return strings.Replace(driverURL, "://", "+table://", 1) }

func startMariaDBTable(t *testing.T, useTLS bool) *deployment {
	t.Helper()
	server := servertest.MariaDB(t, servertest.MariaDBOptions{TLS: useTLS, Args: []string{"--max-connections=400"}})
	admin := openDB(t, "mysql", "root@tcp("+server.Addr+")/test")
	var current password
	account := appUser + "@'127.0.0.1'"
	exec(t, admin, fmt.Sprintf("GRANT ALL ON *.* TO %s IDENTIFIED BY '%s'", account, current.rotate()))
	mode := "false"
	if useTLS {
		mode = "skip-verify"
	}
	source := appUser + "@tcp(" + server.Addr + ")/test?tls=" + mode
	d := &deployment{
		outlastsPause: true,

		url:   strings.Replace(server.URL, "tls=false", "tls="+mode, 1),
		block: lockRow(admin, "?"),
		rotate: action{play: func(s *scene) {
			exec(s.t, admin, fmt.Sprintf("ALTER USER %s IDENTIFIED BY '%s'", account, current.rotate()))
		}},
		reload: action{once: true, play: func(s *scene) { exec(s.t, admin, "SET GLOBAL wait_timeout = 3600", "FLUSH PRIVILEGES") }},

		onOwnClient: onMySQLPool(source, &current),
	}
	d.forSlowServer = func() *deployment {
		tuned := *d
		tuned.url += "&timeout=10s"
		tuned.onOwnClient = onMySQLPool(source+"&interpolateParams=true", &current)
		return &tuned
	}
	return d
}

func onMySQLPool(source string, current *password) func(*testing.T, dialFunc) (ownClient, error) {
	return func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		config, err := mysql.ParseDSN(source)
		servertest.Must(t, err)
		config.DialFunc, config.Logger = dial, &mysql.NopLogger{}
		servertest.Must(t, config.Apply(mysql.BeforeConnect(func(_ context.Context, config *mysql.Config) error {
			config.Passwd = current.get()
			return nil
		})))
		connector, err := mysql.NewConnector(config)
		servertest.Must(t, err)
		return onDB(t, sql.OpenDB(connector), sqlbackend.MySQL)
	}
}

// onDB builds a Backend on the application's pool.
func onDB(t *testing.T, db *sql.DB, dialect sqlbackend.Dialect) (ownClient, error) {
	t.Helper()
	const idle = 4 // more than database/sql tries before it opens a connection
	t.Cleanup(func() { _ = db.Close() })
	db.SetMaxOpenConns(2 * idle)
	db.SetMaxIdleConns(2 * idle)
	b, err := sqlbackend.New(t.Context(), db, dialect, sqlbackend.Options{})
	return ownClient{Locker: b, fillPool: func() error {
		for range idle {
			conn, err := db.Conn(t.Context())
			if err != nil {
				return err
			}
			defer conn.Close()
		}
		return nil
	}}, err
}

// lockRow returns a function that locks a key's row until the test ends. The placeholder is the
// driver's.
func lockRow(db *sql.DB, placeholder string) func(t *testing.T, key string) {
	return func(t *testing.T, key string) {
		t.Helper()
		tx, err := db.BeginTx(t.Context(), nil)
		servertest.Must(t, err)
		t.Cleanup(func() { _ = tx.Rollback() })
		query := "SELECT token FROM locker_leases WHERE lock_key = " + placeholder + " FOR UPDATE"
		servertest.Must(t, tx.QueryRowContext(t.Context(), query, []byte(key)).Scan(new(int64)))
	}
}

func openDB(t *testing.T, driver, source string) *sql.DB {
	t.Helper()
	db, err := sql.Open(driver, source)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// exec also works in a test's cleanup.
func exec(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		_, err := db.ExecContext(context.WithoutCancel(t.Context()), statement)
		servertest.Must(t, err)
	}
}
