package sqlbackend_test

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// The trigger stands in for other writers, who can win any number of times at a stricter level.
const loseUnlessReadCommitted = `CREATE FUNCTION lose() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN
		IF current_setting('transaction_isolation') <> 'read committed' THEN RAISE serialization_failure; END IF;
		RETURN NULL;
	END$$;
	CREATE TRIGGER lose AFTER INSERT OR UPDATE ON locker_leases EXECUTE FUNCTION lose()`

func TestStricterDefaultIsolation(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, level := range []string{"repeatable read", "serializable"} {
		t.Run(level, func(t *testing.T) {
			t.Parallel()
			d := startPostgres(t, "-c", "default_transaction_isolation="+level)
			pooler := servertest.PgBouncer(t, d.server, "transaction", "default_pool_size = 1")
			backends := map[string]*sqlbackend.Backend{
				"URL":              open(t, d.url, locker.Config{}),
				"pooler":           open(t, tableURL(pooler), locker.Config{}),
				"simple protocol":  open(t, tableURL(pooler)+"&default_query_exec_mode=simple_protocol", locker.Config{}),
				"statement pooler": open(t, tableURL(servertest.PgBouncer(t, d.server, "statement")), locker.Config{}),
			}
			direct := openDB(t, "pgx", d.server.URL)
			pooled := openDB(t, "pgx", pooler.URL+"&default_query_exec_mode=exec")
			backends["own pool"] = onPool(t, direct)
			backends["own pool and pooler"] = onPool(t, pooled)
			d.exec(t, loseUnlessReadCommitted)
			for name, b := range backends {
				t.Run(name, func(t *testing.T) {
					cycle(t, b)
					_, err := b.Extend(t.Context(), acquire(t, b, name))
					check(t, err)
				})
			}
			for _, db := range []*sql.DB{direct, pooled} {
				var got string
				check(t, db.QueryRowContext(t.Context(), "SHOW transaction_isolation").Scan(&got))
				if got != level {
					t.Errorf("the application's session is left at %s", got)
				}
			}
		})
	}
}

func TestRepeatsWithoutTransactionOnStatementPooler(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	b := onPool(t, openDB(t, "pgx", servertest.PgBouncer(t, d.server, "statement").URL+"&default_query_exec_mode=exec"))
	d.exec(t, "CREATE SEQUENCE tries; "+strings.Replace(loseUnlessReadCommitted, "IF ", "IF nextval('tries') < 4 OR ", 1))
	cycle(t, b)
}

func onPool(t *testing.T, db *sql.DB) *sqlbackend.Backend {
	t.Helper()
	b, err := sqlbackend.New(t.Context(), db, sqlbackend.Postgres, sqlbackend.Options{})
	check(t, err)
	t.Cleanup(func() { _ = b.Close() })
	return b
}
