package drivers

import (
	"database/sql"
	"testing"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	"github.com/uptrace/bun/driver/pgdriver"
	"gorm.io/driver/postgres"
	"gorm.io/gorm"

	"github.com/locker/locker/internal/test/servertest"
)

var must = servertest.Must

// drivers open a database as each library's users do.
var drivers = map[string]func(t *testing.T, url string) (*sql.DB, error){
	"pgx": func(_ *testing.T, url string) (*sql.DB, error) { return sql.Open("pgx", url) },
	"pq":  func(_ *testing.T, url string) (*sql.DB, error) { return sql.Open("postgres", url) },
	"Bun": func(_ *testing.T, url string) (*sql.DB, error) {
		return sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url))), nil
	},
	"pgxpool": func(t *testing.T, url string) (*sql.DB, error) {
		pool, err := pgxpool.New(t.Context(), url)
		must(t, err)
		t.Cleanup(pool.Close)
		return stdlib.OpenDBFromPool(pool), nil
	},
	"GORM": func(t *testing.T, url string) (*sql.DB, error) {
		orm, err := gorm.Open(postgres.Open(url))
		must(t, err)
		return orm.DB()
	},
}

func TestDrivers(t *testing.T) {
	for name, open := range drivers {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
			db, err := open(t, server.URL)
			must(t, err)
			t.Cleanup(func() { _ = db.Close() })
			db.SetMaxOpenConns(4)
			w := workout{server: server, db: db, first: newClient(t, db), second: newClient(t, db)}
			t.Run("refusal and renewal", w.refusalAndRenewal)
			t.Run("many keys", w.manyKeys)
			t.Run("job", w.job)
			t.Run("guards", w.guards)
			t.Run("canceled guard on a Conn", w.canceledGuardOnConn)
			t.Run("transaction lock", w.transactionLock)
			t.Run("table without its key", w.tableWithoutKey)
			t.Run("restart under a waiter", w.restart)
		})
	}
}
