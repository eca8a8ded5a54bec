package pgurl_test

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/pgurl"
	"github.com/locker/locker/internal/lockurl"
)

// A DSN, or a URL with a directory for a host, is rewritten on its way to pgx.
// That must not change its meaning.
func TestKeywordDSNMatchesPgx(t *testing.T) {
	t.Setenv("PGUSER", "app")
	t.Setenv("PGDATABASE", "orders")
	describe := func(c *pgx.ConnConfig, err error) string {
		if err != nil {
			t.Fatal(err)
		}
		return fmt.Sprintln(c.Host, c.Port, c.User, c.Password, c.Database, c.RuntimeParams, len(c.Fallbacks))
	}
	for _, dsn := range []string{
		"host=h password=secret",
		`host=::1 user=me@corp password='a\'b\\ +%/?#@&' dbname='a/b c'`,
		"host = h1,h2\nport=1,2 sslmode=disable",
		"host=/run/postgresql options='-c work_mem=8MB' TimeZone=Etc/GMT+1",
		"postgres://%2Frun%2Fpostgresql",
		"postgres://u:p%2F@%2fcloudsql%2Fa%3Ab%3Ac:5433/db?application_name=a%20b",
		"postgres://%2Frun,[::1]:2,h/db",
		"postgres://h:1,%2Frun/db",
		"postgres://%2Frun:1/db?host=/tmp&port=2",
	} {
		u, _, err := lockurl.Parse(dsn, []string{"postgres"})
		if err != nil {
			t.Fatal(err)
		}
		got, want := describe(pgurl.Config(locker.Config{URL: u}, nil, pgurl.Namespace{})), describe(pgx.ParseConfig(dsn))
		if got != want {
			t.Errorf("%s:\n got %swant %s", dsn, got, want)
		}
	}
}
