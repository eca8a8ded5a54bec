//go:build linux

package command

import (
	"crypto/rand"
	"database/sql"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// The command has no terminal here, as under cron.
func TestWarnsOfPublishedTables(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	db, err := sql.Open("pgx", server.URL)
	servertest.Must(t, err)
	defer db.Close()
	exec := func(statement string) {
		_, err := db.ExecContext(t.Context(), statement)
		servertest.Must(t, err)
	}
	wantWarnings := func(url string, want int) {
		t.Helper()
		s := run(t, t.TempDir(), "run", "--url", url, "--key", rand.Text(), "--once-per", "1d", "--", "true")
		s.ends(0, "")
		if got := strings.Count(s.err.String(), "run_on_subscribers=CREATE TABLE"); got != want {
			t.Errorf("%d warnings, want %d: %s", got, want, &s.err)
		}
	}
	tableURL := strings.Replace(server.URL, "://", "+table://", 1)
	exec("CREATE SCHEMA shared; CREATE PUBLICATION one_schema FOR TABLES IN SCHEMA shared")
	wantWarnings(tableURL+"&table=unpublished", 0)
	wantWarnings(tableURL+"&table=shared.Locks", 2)

	exec("CREATE PUBLICATION everything FOR ALL TABLES")
	for url, tables := range map[string]int{tableURL: 2, server.URL: 1} {
		wantWarnings(url, tables)
		wantWarnings(url, 0)
		l, err := locker.OpenLocker(t.Context(), url, locker.Config{})
		servertest.Must(t, err)
		servertest.WantFinding(t, l.(locker.Reviewer), "publications", locker.SeverityWarning, "_records", "locker_guards")
		servertest.Must(t, l.Close())
	}
}

func TestWarnsOfLoweredSynchronousCommit(t *testing.T) {
	t.Parallel()
	url := strings.Replace(servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL, "://", "+table://", 1)
	run(t, t.TempDir(), "run", "--url", url+"&synchronous_commit=off", "--key", "k", "--", "true").ends(0, "two holders")
}
