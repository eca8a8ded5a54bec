//go:build linux

package command

import (
	"net"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// migrationRecipe returns the manual's two parts: one creates the locks' database, and one migrates.
func migrationRecipe(t *testing.T) (createdb, migrate string) {
	t.Helper()
	createdb, migrate, _ = strings.Cut(recipe(t, "sql.md", "Migrations under a lock"), "\n")
	return createdb, strings.TrimSpace(migrate)
}

// The first migration fails. Then two hosts start together. Each resets the database that it migrates,
// loads a dump into it, and checks that a host that starts only now finds the lock held.
func TestMigrationRecipe(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const migration = `#!/bin/sh -e
		mkdir failed 2>/dev/null && exit 9
		echo begin
		pg_dump -s -N locks -f dump locker_test_app
		sed -i '/^SET /d' dump # a newer pg_dump sets parameters that the server may not know
		psql -Xq -d locker_test_app -v ON_ERROR_STOP=1 -o /dev/null \
			-c 'DROP SCHEMA public CASCADE; CREATE SCHEMA public' -f dump
		locker run --url "$LOCKS" --key "$LOCKER_KEY" --no-wait -- echo 'a second holder' || [ $? = 75 ]
		sleep 1
		echo end`
	const printedURL = "postgres+table://db1/locks"
	createdb, printed := migrationRecipe(t)
	if !strings.Contains(printed, printedURL) {
		t.Fatalf("the recipe does not use %s: %s", printedURL, printed)
	}
	for name, variant := range map[string]struct{ setUp, url string }{
		"two databases": {setUp: createdb, url: printedURL},
		"one database": {
			setUp: "psql -Xq -d locker_test_app -c 'CREATE SCHEMA locks'",
			url:   "postgres+table://db1/locker_test_app?table=locks.leases",
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			host, port, err := net.SplitHostPort(servertest.Postgres(t, servertest.PostgresOptions{Private: true}).Addr)
			servertest.Must(t, err)
			url := strings.Replace(variant.url, "db1", host, 1)
			setUp := strings.Replace(variant.setUp, "db1", host, 1)
			migrate := "(" + strings.Replace(printed, printedURL, url, 1) + ")"
			// A developer's PGSERVICE or PGHOSTADDR would select another server.
			env := "unset PGSERVICE PGHOSTADDR; export PGUSER=postgres PGHOST=" + host + " PGPORT=" + port + " LOCKS='" + url + "'; "

			j := newRecorded(t)
			j.write("migrate", migration)
			j.prints(env+"createdb locker_test_app && "+setUp, 0, "")
			j.prints(env+migrate, 9, "")
			j.prints(env+migrate+" & "+migrate+"; wait", 0, "begin\nend\nbegin\nend\n")
		})
	}
}

// A deploy script and a service exclude each other only if they lock the same key.
func TestMigrationRecipesShareTheirKey(t *testing.T) {
	t.Parallel()
	_, inShell := migrationRecipe(t)
	_, key, _ := strings.Cut(inShell, " --key ")
	key, _, _ = strings.Cut(key, " ")
	inGo, err := os.ReadFile("../../examples/recipes/migrate.go")
	servertest.Must(t, err)
	if !strings.Contains(string(inGo), `client.Do(ctx, "`+key+`"`) {
		t.Errorf("the Go recipe does not lock %q, so the two would not exclude each other", key)
	}
	for _, page := range []string{"command.md", "operating.md"} {
		text, err := os.ReadFile("../../docs/" + page)
		servertest.Must(t, err)
		for _, match := range regexp.MustCompile(`--key (\S+) .*/migrate`).FindAllStringSubmatch(string(text), -1) {
			if match[1] != key {
				t.Errorf("%s migrates under the key %q, want %q", page, match[1], key)
			}
		}
	}
}
