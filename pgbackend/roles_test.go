package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

// Settings of the role and the database do not change what a TTL means.
func TestRoleHasSettings(t *testing.T) {
	t.Parallel()
	server := start(t)
	rawURL := withRole(t, server.URL, "")
	admin := direct(t, server.URL)
	for _, sql := range []string{
		"ALTER ROLE app SET idle_session_timeout = '30s'", "ALTER ROLE app SET statement_timeout = '20s'", "ALTER ROLE app SET lock_timeout = '1ms'",
		"ALTER ROLE app SET default_transaction_isolation = 'serializable'", "ALTER ROLE app SET plan_cache_mode = 'force_custom_plan'",
		"ALTER DATABASE postgres SET idle_session_timeout = '25s'", "ALTER DATABASE postgres SET search_path = ''", "ALTER ROLE app SET application_name = 'mine'",
		"GRANT CREATE ON SCHEMA public TO app", "ALTER ROLE app SET DateStyle = 'German'", "ALTER ROLE app SET intervalstyle = 'iso_8601'",
		"ALTER ROLE app SET client_encoding = 'SQL_ASCII'", "ALTER ROLE app SET standard_conforming_strings = off",
	} {
		if _, err := admin.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	if number(t, column(t, admin, "SHOW server_version_num")[0]) >= 170000 {
		exec(t, admin, "ALTER ROLE app SET transaction_timeout = '25s'")
	}
	l, next := openChecked(t, rawURL+"&listen=never"), openChecked(t, rawURL)
	lease, lost := revocable(t, l, "k", long)
	answered := waitAtServer(t, next, request("k"))
	select {
	case a := <-answered:
		t.Fatalf("a waiter for a held lock got %+v, %v", a.lease, a.err)
	case reason := <-lost:
		t.Errorf("lost with reason %v", reason)
	case <-time.After(500 * time.Millisecond): // more than one round of the wait
	}
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Errorf("extend: %v", err)
	}
	release(t, l, lease)
	release(t, next, granted(t, answered))
}

// The role's statement_timeout can cancel the statement that lifts it. The backend connects again.
func TestSetupIsCanceled(t *testing.T) {
	t.Parallel()
	var canceled atomic.Bool
	tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		const lift = "SET LOCAL statement_timeout = 0"
		if bytes.Contains(p, []byte(lift)) && !canceled.Swap(true) {
			p = rewritten(p, lift, "DO $$BEGIN RAISE query_canceled; END$$")
		}
		return p, nil
	})
	if !canceled.Load() {
		t.Error("no statement was canceled")
	}
}

// Held locks survive the loss of the sequence grant and of the login.
func TestRoleLosesPermissions(t *testing.T) {
	t.Parallel()
	server := start(t)
	rawURL := withRole(t, server.URL, "")
	observer := open(t, server.URL)
	admin := direct(t, server.URL)
	sql := func(sql string) {
		t.Helper()
		if _, err := admin.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	sql("REVOKE ALL ON SEQUENCE public.locker_tokens FROM PUBLIC")
	_, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
	wantError(t, err, `GRANT USAGE, SELECT, UPDATE ON SEQUENCE "public"."locker_tokens" TO app`)

	sql("GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO app")
	l := open(t, rawURL)
	lease := acquire(t, l, request("held"))
	sql("REVOKE ALL ON SEQUENCE public.locker_tokens FROM app")
	_, err = l.Acquire(t.Context(), request("refused"))
	wantError(t, err, "lacks a permission")
	release(t, observer, acquire(t, observer, try("refused")))

	sql("ALTER ROLE app NOLOGIN")
	_, err = l.Acquire(t.Context(), withTTL(request("another session"), 20*time.Second))
	wantError(t, err, "not permitted to log in")
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Errorf("extending a held lock: %v", err)
	}
	release(t, l, lease)

	sql("ALTER ROLE app LOGIN; GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO app")
	release(t, l, acquire(t, l, try("refused")))
	release(t, l, acquire(t, l, withTTL(try("another session"), 20*time.Second)))
}

func TestRoleThatCannotListLanguages(t *testing.T) {
	t.Parallel()
	server := start(t)
	app := withRole(t, server.URL, "")
	if _, err := direct(t, server.URL).Exec(t.Context(), "REVOKE SELECT ON pg_language FROM PUBLIC"); err != nil {
		t.Fatal(err)
	}
	l := open(t, app)
	release(t, l, acquire(t, l, try("k")))
}

func TestRoleWithoutPLpgSQL(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder := open(t, server.URL)
	lease := acquire(t, holder, request("k"))
	app := withRole(t, server.URL, "")
	if _, err := direct(t, server.URL).Exec(t.Context(), "REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC; "+
		"GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO app"); err != nil {
		t.Fatal(err)
	}
	l := open(t, app)
	wantFinding(t, l, "permissions", locker.SeverityWarning)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
	defer cancel()
	_, err := l.Acquire(ctx, request("k"))
	wantError(t, err, "plpgsql")
	if ctx.Err() != nil {
		t.Error("Acquire waited until its deadline")
	}
	release(t, holder, lease)
	release(t, l, acquire(t, l, request("k")))
}

// A role that cannot write can inspect locks, and learns from Acquire why it cannot take them.
func TestReadOnlyRole(t *testing.T) {
	t.Parallel()
	server := start(t)
	app := withRole(t, server.URL, "")
	admin := direct(t, server.URL)
	inspectOnly := func(token uint64, cause string) {
		t.Helper()
		l := open(t, app)
		defer l.Close() // a role that is connected would get the sequence
		if holding, err := l.Inspect(t.Context(), "held"); err != nil || holding.Token != token {
			t.Errorf("Inspect = %+v, %v; want token %d", holding, err, token)
		}
		_, err := l.Acquire(t.Context(), request("k"))
		if wantError(t, err, cause); errors.Is(err, locker.ErrUnavailable) || !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("got %v, want ErrUnsupported and no outage", err)
		}
	}
	exec(t, admin, "ALTER ROLE app SET default_transaction_read_only = on")
	inspectOnly(0, "default_transaction_read_only") // the sequence does not exist yet
	eventually(t, "the role's sessions have ended", func() bool {
		return len(column(t, admin, "SELECT usename::text FROM pg_stat_activity WHERE usename = 'app'")) == 0
	})
	held := acquire(t, open(t, server.URL), request("held"))
	inspectOnly(held.Token, "GRANT USAGE, SELECT, UPDATE")
	exec(t, admin, "GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO PUBLIC")
	inspectOnly(held.Token, "default_transaction_read_only")

	exec(t, admin, "REVOKE ALL ON SEQUENCE public.locker_tokens FROM PUBLIC; GRANT pg_read_all_data TO app")
	inspectOnly(held.Token, "GRANT USAGE, SELECT, UPDATE")
	exec(t, admin, "ALTER ROLE app RESET default_transaction_read_only")
	inspectOnly(held.Token, "GRANT USAGE, SELECT, UPDATE")

	// USAGE shows that the role is meant to take locks, so Open reports the incomplete grant.
	exec(t, admin, "GRANT USAGE ON SEQUENCE public.locker_tokens TO app")
	refused(t, app, "GRANT USAGE, SELECT, UPDATE")
}

// A service on transaction IDs keeps running when another role creates the sequence.
func TestAnotherRoleCreatesSequence(t *testing.T) {
	t.Parallel()
	server := start(t)
	app := withRole(t, server.URL, "")
	service, waiter := open(t, app+"&ddl=false"), open(t, app)
	held := acquire(t, service, request("held"))
	waiting := waitAtServer(t, waiter, request("held"))
	token := cycle(t, service, 0)

	superuser := open(t, server.URL)
	for _, l := range []locker.Locker{superuser, service, superuser, open(t, app), service} {
		token = cycle(t, l, token)
	}
	if holding, err := superuser.Inspect(t.Context(), "held"); err != nil || holding.Token != held.Token {
		t.Errorf("Inspect = %+v, %v; want token %d", holding, err, held.Token)
	}
	release(t, service, held)
	if next := granted(t, waiting); next.Token <= token {
		t.Errorf("the waiter's token %d follows %d", next.Token, token)
	}
}

func TestRotatingPassword(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{
		HBA: "local all all trust\nhost all app 127.0.0.1/32 password\nhost all all 127.0.0.1/32 trust\n",
	})
	config, err := pgxpool.ParseConfig(withRole(t, server.URL, "PASSWORD 'secret0'"))
	if err != nil {
		t.Fatal(err)
	}
	var version atomic.Int64
	config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		c.Password = fmt.Sprint("secret", version.Load())
		return nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	if err != nil {
		t.Fatal(err)
	}
	defer pool.Close()
	l, err := pgbackend.NewFromPool(t.Context(), pool, pgbackend.Options{})
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	exec(t, direct(t, server.URL), "ALTER ROLE app PASSWORD 'secret1'")
	_, err = l.Acquire(t.Context(), request("k"))
	if wantError(t, err, "28P01"); errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("a wrong password matches ErrUnavailable: %v", err)
	}
	version.Add(1)
	cycle(t, l, 0)

	_, err = pgbackend.NewFromPool(t.Context(), pool, pgbackend.Options{
		BeforeConnect: pgbackend.ConnectHookFunc(func(context.Context, *pgx.ConnConfig) error {
			return errors.New("vault is sealed")
		}),
	})
	wantError(t, err, "BeforeConnect: vault is sealed")
}

func TestPoolFromNew2IsNamed(t *testing.T) {
	t.Parallel()
	pool, err := pgxpool.New2(t.Context(), "host="+t.TempDir(), pgxpool.Options{}) // it connects only on demand
	servertest.Must(t, err)
	defer pool.Close()
	_, err = pgbackend.NewFromPool(t.Context(), pool, pgbackend.Options{})
	wantError(t, err, "pgxpool.New2")
}
