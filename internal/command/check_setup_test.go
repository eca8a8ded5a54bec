//go:build linux

package command

import (
	"database/sql"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// newDatabase is a server on which the user app may create nothing.
type newDatabase struct{ admin *sql.DB }

func openNewDatabase(t *testing.T, driver, dsn, setup string) newDatabase {
	t.Helper()
	admin, err := sql.Open(driver, dsn)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = admin.Close() })
	_, err = admin.Exec(setup)
	servertest.Must(t, err)
	return newDatabase{admin}
}

// followAdvice runs a command, executes the statements that it prints, and then takes a lock.
func (d newDatabase) followAdvice(t *testing.T, url string, code int, says string, command ...string) {
	t.Helper()
	s := run(t, "/unused", append([]string{"--url", url}, command...)...)
	s.ends(code, says)
	_, advice, found := strings.Cut(s.out.String()+s.err.String(), "have an administrator run")
	advice, _, _ = strings.Cut(strings.TrimPrefix(advice, ":"), "\n")
	_, err := d.admin.Exec(strings.NewReplacer("<user>", "app", "<role>", "app").Replace(advice))
	if !found || err != nil {
		t.Fatalf("%s: the advice in %q does not work: %v", url, s.output(), err)
	}
	run(t, "/unused", "run", "--url", url, "--key", "k", "true").ends(exitOK, "")
	if after := run(t, "/unused", "check", "--review", url); after.code() != exitOK || strings.Contains(after.output(), "CREATE") {
		t.Errorf("%s: after %s, the review says %q", url, advice, after.output())
	}
}

func TestAdviceOnANewPostgreSQLDatabase(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	d := openNewDatabase(t, "pgx", server.URL, "CREATE ROLE app LOGIN")
	at := "://app@" + server.Addr + "/postgres?sslmode=disable"
	tables, advisory := "postgres+table"+at, "postgres"+at
	d.followAdvice(t, tables, exitUsage, "ddl=true", "check", "--review")
	d.followAdvice(t, tables+"&table=My-Locks.leases", exitUsage, "ddl=true", "check", "--review")
	d.followAdvice(t, tables+"&table=b.leases", exitUsage, "CREATE SCHEMA", "run", "--key", "k", "true")
	d.followAdvice(t, advisory, exitOK, "CREATE SEQUENCE", "check", "--review")
	for _, url := range []string{tables, advisory} {
		d.followAdvice(t, url, exitUsage, "records", "run", "--key", "k", "--record", "true")
		run(t, "/unused", "run", "--key", "k", "--url", url, "--record", "true").ends(exitOK, "")
	}
	d.followAdvice(t, advisory+"&sequence=c.tokens", exitOK, "CREATE SCHEMA", "check", "--review")
	d.followAdvice(t, advisory+"&sequence=d.tokens", exitUsage, "CREATE SCHEMA", "run", "--key", "k", "true")
	run(t, "/unused", "check", "--review", tables+"&table=b.other&ddl=true").ends(exitOK, "No unsafe setting")
}

func TestAdviceOnANewMariaDBDatabase(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.MariaDB(t, servertest.MariaDBOptions{})
	d := openNewDatabase(t, "mysql", "root@tcp("+server.Addr+")/test?multiStatements=true",
		"DROP USER IF EXISTS ''@localhost; CREATE USER app")
	app := strings.Replace(server.URL, "root@", "app@", 1)
	d.followAdvice(t, app, exitUsage, "ddl=true", "check", "--review")
	d.followAdvice(t, app+"&table=a.leases", exitUsage, "ddl=true", "check", "--review")
	d.followAdvice(t, server.URL+"&table=b.leases", exitUsage, "CREATE DATABASE", "run", "--key", "k", "true")
}
