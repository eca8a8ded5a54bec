package sqlbackend_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func wantOutage(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}

func TestMySQLSettings(t *testing.T) {
	servertest.Long(t)
	each(t, mysqlServers, func(t *testing.T, d database) {
		t.Run("DemotedPrimary", d.testDemotedPrimary)
		t.Run("SessionState", d.testSessionState)
		t.Run("Modes", d.testModes)
		t.Run("ColumnPrivileges", d.testColumnPrivileges)
		t.Run("Offline", d.testOffline)
	})
}

func TestStatementBasedReplication(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t, "--log-bin=log", "--binlog-format=STATEMENT", "--server-id=1")
	d.testDemotedPrimary(t)
	rows, err := d.QueryContext(t.Context(), "SHOW BINLOG EVENTS")
	check(t, err)
	defer rows.Close()
	for rows.Next() {
		var event string
		check(t, rows.Scan(new(any), new(any), new(any), new(any), new(any), &event))
		if strings.Contains(event, "@@read_only") {
			t.Errorf("a read-only replica would skip %s", event)
		}
	}
	check(t, rows.Err())
}

func (d database) isMariaDB(t *testing.T) bool {
	t.Helper()
	return d.count(t, "DUAL WHERE VERSION() LIKE '%MariaDB%'") == 1
}

// The user is root, who can write in spite of read_only.
func (d database) testDemotedPrimary(t *testing.T) {
	ctx, b := t.Context(), open(t, d.url, locker.Config{})
	leases := []locker.Lease{acquire(t, b, "a"), acquire(t, b, "b")}
	d.exec(t, "SET GLOBAL read_only = 1")
	defer d.exec(t, "SET GLOBAL read_only = 0")
	for _, result := range b.ExtendBatch(ctx, leases) {
		wantOutage(t, result.Err)
	}
	wantOutage(t, b.Release(ctx, leases[0]))
	_, err := b.Acquire(ctx, request("c"))
	if wantOutage(t, err); !errors.Is(err, locker.ErrRefused) || !b.RefusesFor(b) {
		t.Errorf("got %v, want ErrRefused from a Refuser", err)
	}
	_, err = locker.Open(ctx, d.url+"&table=demoted")
	wantOutage(t, err)
	if d.count(t, "information_schema.tables WHERE table_name = 'demoted'") > 0 {
		t.Error("Open created a table on a read-only server")
	}
}

func (d database) testSessionState(t *testing.T) {
	ctx, other := t.Context(), open(t, d.url, locker.Config{})
	d.exec(t, "CREATE DATABASE other")
	d.exec(t, "CREATE TABLE other.locker_leases LIKE locker_leases")
	for _, state := range []string{"USE other", "SET autocommit = 0", "BEGIN", "SET sql_select_limit = 0"} {
		app := mysqlDatabase(t, d.server)
		app.SetMaxOpenConns(1)
		app.exec(t, state)
		b, err := sqlbackend.New(ctx, app.DB, d.dialect, sqlbackend.Options{})
		check(t, err)
		wantHeld := func(after string, want bool) {
			t.Helper()
			if h, err := other.Inspect(ctx, state); err != nil || (h.Token != 0) != want {
				t.Errorf("after %s and %s, another client sees %+v, %v", state, after, h, err)
			}
		}
		app.exec(t, state)
		lease := acquire(t, b, state)
		wantHeld("Acquire", true)
		app.exec(t, state)
		lease, err = b.Extend(ctx, lease)
		check(t, err)
		app.exec(t, state)
		check(t, b.Release(ctx, lease))
		wantHeld("Release", false)
		check(t, errors.Join(b.Close(), app.Close()))
	}
}

func (d database) testModes(t *testing.T) {
	mode := "ANSI,TRADITIONAL,HIGH_NOT_PRECEDENCE,NO_BACKSLASH_ESCAPES,NO_UNSIGNED_SUBTRACTION,PAD_CHAR_TO_FULL_LENGTH"
	if d.isMariaDB(t) {
		mode += ",ORACLE,EMPTY_STRING_IS_NULL"
	}
	d.exec(t, "SET GLOBAL sql_safe_updates = 1, GLOBAL sql_mode = '"+mode+"'")
	defer d.exec(t, "SET GLOBAL sql_safe_updates = 0, GLOBAL sql_mode = DEFAULT")
	d.testStore(t)
	d.testRecords(t)
	mysqlDatabase(t, d.server).testSharedStatementsKeepText(t) // only new sessions have the modes
	wantFinding(t, open(t, d.url, locker.Config{}), "permissions", locker.SeverityOK)
}

func (d database) testOffline(t *testing.T) {
	d.exec(t, "CREATE USER offline")
	d.exec(t, "GRANT ALL ON test.* TO offline")
	b := open(t, strings.Replace(d.url, "root@", "offline@", 1), locker.Config{})
	galera := []string{"1047"}
	proxies := []string{"2002", "2003", "2006", "2013", "9001"}
	groupReplication := []string{"3781", "3782", "3783", "3796", "3797", "3798", "3799", "4094"}
	offlineOrOutOfMemory := []string{"6400", "6401", "4081", "4082"}
	for _, number := range slices.Concat(galera, proxies, groupReplication, offlineOrOutOfMemory) {
		d.exec(t, "CREATE TRIGGER outage BEFORE INSERT ON locker_leases FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = "+number)
		_, err := b.Acquire(t.Context(), request("offline"))
		wantOutage(t, err)
		d.exec(t, "DROP TRIGGER outage")
	}
	if !d.isMariaDB(t) {
		for _, change := range []string{"ALTER SCHEMA test READ ONLY = 1", "SET GLOBAL offline_mode = ON"} {
			d.exec(t, change)
			_, err := b.Acquire(t.Context(), request("offline"))
			wantOutage(t, err)
		}
	}
}

func (d database) testColumnPrivileges(t *testing.T) {
	open(t, d.url, locker.Config{})
	d.exec(t, "CREATE USER narrow")
	d.exec(t, "CREATE SCHEMA narrow") // MariaDB lets everybody use the schema test
	d.exec(t, "CREATE TABLE narrow.locker_leases LIKE locker_leases")
	d.exec(t, "GRANT SELECT (lock_key) ON narrow.locker_leases TO narrow")
	_, err := locker.Open(t.Context(), "mysql://narrow@"+d.server.Addr+"/narrow")
	wantError(t, err, "Error 1143")
	wantError(t, err, "GRANT SELECT, INSERT, UPDATE, DELETE")
}

func TestPostgresSettings(t *testing.T) {
	t.Parallel()
	ctx, d := t.Context(), startPostgres(t)
	open(t, d.url, locker.Config{})

	t.Run("SessionState", func(t *testing.T) {
		open(t, d.url+"&table=durable", locker.Config{})
		d.exec(t, `CREATE FUNCTION durable() RETURNS trigger LANGUAGE plpgsql
			AS $$BEGIN ASSERT current_setting('synchronous_commit') = encode(NEW.lock_key, 'escape'); RETURN NULL; END$$;
			CREATE TRIGGER durable AFTER INSERT OR UPDATE ON durable FOR EACH ROW EXECUTE FUNCTION durable()`)
		for _, tt := range []struct{ atOpen, later, want string }{
			{"on", "off", "on"},
			{"on", "local", "on"},
			{"off", "off", "on"},
			{"remote_apply", "on", "remote_apply"},
			{"on", "remote_apply", "remote_apply"},
		} {
			app := database{DB: openDB(t, "pgx", d.server.URL)}
			app.SetMaxOpenConns(1)
			app.exec(t, "SET synchronous_commit = "+tt.atOpen)
			b, err := sqlbackend.New(ctx, app.DB, d.dialect, sqlbackend.Options{Table: "durable"})
			check(t, err)
			app.exec(t, "SET synchronous_commit = "+tt.later)
			lease, err := b.Extend(ctx, acquire(t, b, tt.want))
			check(t, errors.Join(err, b.Release(ctx, lease), b.Close()))
		}
	})

	t.Run("MissingSettings", func(t *testing.T) {
		d.exec(t, "CREATE SCHEMA bare; CREATE TABLE bare.pg_settings (name text, setting text, reset_val text, source text)")
		b := open(t, d.url+"&search_path=bare,pg_catalog&table=locker_leases", locker.Config{})
		acquire(t, b, "k")
		findings, err := b.Review(ctx)
		if check(t, err); !strings.HasPrefix(findings[0].Message, "unknown") || b.Capabilities().EarlyFree&locker.EarlyFreeRestart == 0 {
			t.Errorf("got %v and EarlyFree %v, want unknown durability", findings[0], b.Capabilities().EarlyFree)
		}
	})

	t.Run("Guards", func(t *testing.T) {
		d.exec(t, "CREATE SCHEMA api; CREATE TABLE api.locker_guards (); CREATE TABLE locker_guards ()")
		wantFinding(t, open(t, d.url, locker.Config{}), "guards", locker.SeverityWarning)
	})

	t.Run("RowSecurity", func(t *testing.T) {
		d.exec(t, "CREATE ROLE app LOGIN; GRANT ALL ON locker_leases TO app; ALTER TABLE locker_leases ENABLE ROW LEVEL SECURITY")
		b := open(t, d.url+"&user=app", locker.Config{})
		_, err := b.Acquire(ctx, request("secured"))
		wantError(t, err, "CREATE POLICY")
		wantFinding(t, b, "permissions", locker.SeverityWarning)
		d.exec(t, "CREATE POLICY locker ON locker_leases TO app USING (true)")
		acquire(t, b, "secured")
	})
}

func TestRevokedBuiltInIsNamed(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	open(t, d.url, locker.Config{})
	d.exec(t, "CREATE ROLE app LOGIN; GRANT ALL ON locker_leases TO app")
	lock := func() error {
		client, err := locker.Open(t.Context(), d.url+"&user=app")
		if err != nil {
			return err
		}
		defer client.Close()
		return client.Do(t.Context(), "k", func(context.Context, *locker.Lock) error { return nil })
	}
	for _, object := range []string{"pg_settings", "FUNCTION pg_show_all_settings", "FUNCTION set_config"} {
		d.exec(t, "REVOKE ALL ON "+object+" FROM PUBLIC")
		_, advice, _ := strings.Cut(fmt.Sprint(lock()), "have an administrator run: ")
		if !strings.HasPrefix(advice, "GRANT") {
			t.Fatalf("without %s, the advice is %q", object, advice)
		}
		d.exec(t, strings.ReplaceAll(advice, "<user>", "app"))
		check(t, lock())
	}
}

// A former primary that was set to read-only would report old holders forever.
func TestReadsLeaveAFencedPrimary(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	b := open(t, d.url, locker.Config{})
	lease := acquire(t, b, "k")
	d.exec(t, "ALTER SYSTEM SET default_transaction_read_only = on")
	d.exec(t, "SELECT pg_reload_conf()")
	servertest.Eventually(t, "Inspect reports an outage", func() bool {
		_, err := b.Inspect(t.Context(), "k")
		return errors.Is(err, locker.ErrUnavailable)
	})
	// A client that could never write may still read.
	if h, err := open(t, d.url, locker.Config{}).Inspect(t.Context(), "k"); err != nil || h.Token != lease.Token {
		t.Errorf("Inspect by a new client = %+v, %v; want token %d", h, err, lease.Token)
	}
}
