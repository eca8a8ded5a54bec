package sqlbackend_test

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// cycle takes and releases a lock often enough for its statements to be prepared, and to get a lasting plan.
func cycle(t *testing.T, b *sqlbackend.Backend) {
	t.Helper()
	for range 20 {
		check(t, b.Release(t.Context(), acquire(t, b, "k")))
	}
}

// inSession runs a statement on the backend's most recently used connection, and returns its first value.
func inSession(t *testing.T, b *sqlbackend.Backend, statement string) string {
	t.Helper()
	value, err := b.QueryValue(t.Context(), statement)
	check(t, err)
	return value
}

const countPrepared = "SELECT count(*) FROM pg_prepared_statements"

func TestPreparedStatements(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t)

	t.Run("use the index of a table that was small", func(t *testing.T) {
		b := open(t, d.url+"&table=small", locker.Config{})
		acquire(t, b, "other")
		d.exec(t, "VACUUM ANALYZE small")
		cycle(t, b)
		release := inSession(t, b, "SELECT quote_ident(name) FROM pg_prepared_statements WHERE statement LIKE '%*/ UPDATE%' AND generic_plans > 0")
		if release == "" {
			t.Fatal("the release has no lasting plan")
		}
		plan := inSession(t, b, "EXPLAIN (FORMAT YAML) EXECUTE "+release+"('', '', '', 0, 0, '', '')")
		if strings.Contains(plan, "Seq Scan") {
			t.Errorf("the plan scans the table:\n%s", plan)
		}
	})

	// The policy needs a sequential scan. It rejects a write that would be compiled for that.
	t.Run("are not compiled", func(t *testing.T) {
		acquire(t, open(t, d.url+"&table=secured", locker.Config{}), "other")
		d.exec(t, `CREATE ROLE app LOGIN; ALTER ROLE app SET jit = on;
			CREATE TABLE members AS SELECT 'app' AS member; GRANT ALL ON secured, members TO app;
			ALTER TABLE secured ENABLE ROW LEVEL SECURITY;
			CREATE POLICY listed ON secured USING (EXISTS (SELECT FROM members WHERE member = current_user))
				WITH CHECK (current_setting('enable_seqscan') = 'on' OR current_setting('jit') = 'off')`)
		b := open(t, d.url+"&table=secured&user=app", locker.Config{})
		cycle(t, b)
		if inSession(t, b, countPrepared) == "0" {
			t.Error("no statement is prepared")
		}
		if jit := inSession(t, b, "SHOW jit"); jit != "on" {
			t.Errorf("the session is left with jit = %s", jit)
		}
	})

	for name, change := range map[string]string{
		"survive a lost session": "DEALLOCATE ALL",
		"survive a migration":    "ALTER TABLE changed ALTER request_id TYPE varchar(99)",
	} {
		t.Run(name, func(t *testing.T) {
			b := open(t, d.url+"&table=changed", locker.Config{})
			cycle(t, b)
			inSession(t, b, change)
			cycle(t, b)
		})
	}

	t.Run("can be turned off", func(t *testing.T) {
		b := open(t, d.url+"&default_query_exec_mode=exec", locker.Config{})
		cycle(t, b)
		if n := inSession(t, b, countPrepared); n != "0" {
			t.Errorf("%s statements are prepared", n)
		}
	})

	t.Run("stay off a pooler that takes over the address", func(t *testing.T) {
		pooler := servertest.PgBouncer(t, d.server, "transaction", "default_pool_size = 1")
		var moved atomic.Bool
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if moved.Load() {
				network, addr = "tcp", pooler.Addr
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
		b := open(t, d.url, locker.Config{Dial: dial})
		moved.Store(true)
		d.exec(t, "SELECT pg_terminate_backend("+inSession(t, b, "SELECT pg_backend_pid()")+", 60000)")
		cycle(t, b)
		if n := inSession(t, b, countPrepared); n != "0" {
			t.Errorf("%s statements are prepared on the pooler's session", n)
		}
	})

	// The watchdog repeats a statement that it cannot find.
	t.Run("are listed with their tag", func(t *testing.T) {
		b := open(t, d.url, locker.Config{})
		cycle(t, b)
		unlock, acquired := d.lockTable(t), make(chan error, 1)
		go func() {
			_, err := b.Acquire(t.Context(), request("k"))
			acquired <- err
		}()
		servertest.Eventually(t, "the statement is listed", func() bool { return d.running(t) > 0 })
		unlock()
		check(t, servertest.Receive(t, acquired))
	})
}
