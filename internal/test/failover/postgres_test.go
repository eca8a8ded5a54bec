package failover

import (
	"context"
	"database/sql"
	"testing"
	"time"

	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

func postgresDirect(t *testing.T, downtime time.Duration) deployment {
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	return tableLocks(t, server, server.Addr, downtime, func() { reboot(t, server) })
}

func postgresBehindPgBouncer(t *testing.T, downtime time.Duration) deployment {
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	pooler := servertest.PgBouncer(t, server, "transaction")
	return tableLocks(t, server, pooler.Addr, downtime, func() { reboot(t, server) })
}

func postgresWithStandby(t *testing.T, downtime time.Duration) deployment {
	primary := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	standby, err := servertest.StartStandby(t.Context(), primary)
	servertest.Must(t, err)
	t.Cleanup(func() { servertest.Must(t, standby.Stop()) })
	return tableLocks(t, primary, primary.Addr+","+standby.Addr, downtime, func() {
		_, err := openDB(t, standby.URL).ExecContext(t.Context(), "SELECT pg_promote()")
		servertest.Must(t, err)
	})
}

// tableLocks returns a deployment whose clients connect to hosts. After the downtime, restore gives
// them a primary again.
func tableLocks(t *testing.T, primary *servertest.Server, hosts string, downtime time.Duration, restore func()) deployment {
	address := "://postgres@" + hosts + "/postgres?sslmode=disable"
	app := openDB(t, "postgres"+address+"&target_session_attrs=read-write&connect_timeout=2&default_query_exec_mode=simple_protocol")
	_, err := app.ExecContext(t.Context(), "CREATE TABLE orders (id serial)")
	servertest.Must(t, err)
	interrupt := func(f fault) {
		servertest.Must(t, f(primary, t.Context()))
		time.Sleep(downtime)
		restore()
	}
	return deployment{
		url:      "postgres+table" + address,
		crash:    interrupt,
		maintain: func() { interrupt((*servertest.Server).Shutdown) },
		write: func(ctx context.Context) error {
			_, err := app.ExecContext(ctx, "INSERT INTO orders DEFAULT VALUES")
			return err
		},
	}
}

func openDB(t *testing.T, url string) *sql.DB {
	db, err := sql.Open("pgx", url)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}
