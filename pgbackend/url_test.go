package pgbackend_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestBadURL(t *testing.T) {
	t.Parallel()
	for rawURL, words := range map[string]string{
		"postgres://u:secret@h/db?connect_timeout=5s":            "number of seconds",
		"postgres://u:p&secret=1@h/db?secret":                    "without a value",
		"postgres://u:secret@h/db?waiters=none":                  "waiters must be an integer of at least 1",
		"postgres://u:secret@h/db?waiters=0":                     "waiters must be an integer of at least 1",
		"postgres://u:secret@h/db?waiters=2000":                  "1 to 1000",
		"postgres://u:secret@h/db?listen=no":                     "listen must be auto, always or never",
		"postgres://u:secret@h/db?ddl=no":                        "ddl must be true or false",
		"postgres://u:secret@h/db?prefix=a&prefix=b":             "prefix is given 2 times",
		"postgres://u:secret@h/db?prefix=a+b":                    "use a short name",
		"postgres://u:secret@h/db?sequence=a.b.c":                "schema.name",
		"postgres://u:secret@h/db?sslmode=perhaps":               "invalid connection settings",
		"postgres://u:secret@h/db&sslmode=verify-full":           "start the parameters with ?",
		"postgres://u:secret@h/db&password=secret":               "parameter",
		"postgres://u:secret@h:port/db":                          "port",
		"postgres://u:secret@h/db?sslrootcert=/nowhere":          "invalid connection settings",
		"postgres://u:secret@h/db?target_session_attrs=anything": "invalid connection settings",
	} {
		_, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{Dial: func(context.Context, string, string) (net.Conn, error) {
			t.Errorf("%s: dialed a server", rawURL)
			return nil, net.ErrClosed
		}})
		if err == nil {
			t.Errorf("%s is accepted", rawURL)
			continue
		}
		t.Logf("%s: %v", rawURL, err)
		wantError(t, err, words)
	}
}

func TestHosts(t *testing.T) {
	t.Parallel()
	for rawURL, want := range map[string][]string{
		"postgres://u@h1/db":                               {"h1:5432"},
		"postgresql://u@h1:1,h2,[::1]:3/db":                {"h1:1", "h2:5432", "[::1]:3"},
		"postgres://u@h1:1/a%26b=c?port=":                  {"h1:1"},
		"postgres://u@[::1]/db":                            {"[::1]:5432"},
		"postgres:///db?host=h1,h2&port=1,2":               {"h1:1", "h2:2"},
		"postgres://u@/db?host=/run/nowhere":               {"/run/nowhere/.s.PGSQL.5432"},
		"postgres://u@h1/db?prefix=app:&sslmode=disable":   {"h1:5432"},
		"postgres://u:p%27%20%5C@h1/db?application_name=a": {"h1:5432"},
	} {
		var mu sync.Mutex
		var got []string
		_, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{Dial: func(_ context.Context, _, addr string) (net.Conn, error) {
			mu.Lock()
			defer mu.Unlock()
			if !slices.Contains(got, addr) {
				got = append(got, addr)
			}
			return nil, errors.New("no route")
		}})
		wantError(t, err, "no route")
		if !slices.Equal(got, want) {
			t.Errorf("%s: dialed %q, want %q", rawURL, got, want)
		}
	}
}

func TestPGPORT(t *testing.T) {
	t.Setenv("PGPORT", "6543")
	_, err := locker.OpenLocker(t.Context(), "postgres://u@h/db", locker.Config{
		Dial: func(_ context.Context, _, addr string) (net.Conn, error) { return nil, errors.New("dialed " + addr) },
	})
	wantError(t, err, "dialed h:6543")
}

// An application's URL reaches the same locks, and cannot override the settings that they need.
func TestApplicationURL(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	holder := open(t, shared(t))
	for _, params := range []string{
		"search_path=other&TimeZone=UTC&options=-c%20work_mem%3D8MB",
		"pool_max_conns=5&default_query_exec_mode=exec&user=" + settings(t, exampleURL).User,
		"keepalives=1&keepalives_idle=30&schema=public&pgbouncer=true",
		"pool=5&encoding=unicode&checkout_timeout=5&prepared_statements=false&variables[work_mem]=8MB", // Rails
		"serverVersion=16&charset=utf8&conn_max_age=600&pool_size=10&currentSchema=app&ApplicationName=app",
		"statement_timeout=20000&lock_timeout=1&options=-c%20idle_session_timeout%3D30000",
	} {
		l := openChecked(t, shared(t)+"&listen=never&"+params)
		lease := handoff(t, holder, l, "k")
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Errorf("%s: extend: %v", params, err)
		}
		wantHeld(t, holder, "k")
		release(t, l, lease)
	}
	refused(t, strings.Replace(shared(t), "?", "&prefix=a?", 1), "start the parameters with ?")
	refused(t, shared(t)+"&waiter=3", `unsupported URL parameter "waiter"`)
	refused(t, start(t).URL+"&password=a&secret=b", "unsupported URL parameter [hidden")
}
