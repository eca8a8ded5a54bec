//go:build linux

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/pgbackend"
	"github.com/jackc/pgx/v5"
)

func TestShow(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	run(t, locks, "show").ends(0, "no locks are held")
	run(t, locks, "show", "--json").ends(0, "[]\n")
	run(t, locks, "show", "job").ends(1, "job is free")
	file := filepath.Join(t.TempDir(), "begun")
	start(t, locks, "run", "--key", "job", "--", "sh", "-c", `echo 1 >"$0"; exec sleep 100`, file)
	exists(t, file)
	start(t, locks, "run", "--key", "a\x1b[31mred", "--", "sleep", "100")
	eventually(t, "both are held", func() bool { return strings.Count(run(t, locks, "show").out.String(), "\n") == 3 })

	table := run(t, locks, "show").out.String()
	want := `\AKEY +HOLDER +AGE +EXPIRES +WAITERS\na\?\[31mred +.* pid \d+: sleep .*\njob +.* pid \d+: sh +[\d.]+s +[\d.]+s +0\n\z`
	if !regexp.MustCompile(want).MatchString(table) {
		t.Errorf("the table is\n%s", table)
	}
	var all []holdingJSON
	if err := json.Unmarshal(run(t, locks, "show", "--json", "job").out.Bytes(), &all); err != nil || len(all) != 1 {
		t.Fatal(all, err)
	}
	job := all[0]
	if job.Key != "job" || job.Token == 0 || job.Since == nil || time.Since(*job.Since) > time.Minute || job.Until == nil || time.Until(*job.Until) > 15*time.Second ||
		job.Waiters == nil || *job.Waiters != 0 {
		t.Errorf("as JSON: %+v", job)
	}
}

// Inspecting must not create the token sequence, which the application's role might be unable to use.
func TestShowOnPostgres(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	run(t, "/unused", "show", "--url", server.URL, "k").ends(1, "k is free")
	run(t, "/unused", "break", "--yes", "--url", server.URL, "k").ends(1, "")
	dsn := "user=postgres host=" + strings.Replace(server.Addr, ":", " port=", 1)
	for _, url := range []string{dsn, `"` + server.URL + `" # production`} {
		run(t, "/unused", "show", "--url", url, "k").ends(1, "k is free")
	}
	run(t, "/unused", "check", "--review", server.URL).ends(0, "pooler")
	run(t, "/unused", "show", "--url", server.URL).ends(64, "name a key")
	run(t, "/unused", "show", "--url", strings.Replace(server.URL, ":", "+table:", 1)).ends(64, "CREATE TABLE")
	conn, err := pgx.Connect(t.Context(), server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	var free bool
	if err := conn.QueryRow(t.Context(), "SELECT to_regclass('public.locker_tokens') IS NULL").Scan(&free); err != nil || !free {
		t.Errorf("a sequence was created (%v)", err)
	}

	// A lock without a token, as LockTx takes it.
	if _, err := conn.Exec(t.Context(), "SELECT pg_advisory_lock($1)", pgbackend.LockID("p", "k")); err != nil {
		t.Fatal(err)
	}
	url, pid := server.URL+"&prefix=p", conn.PgConn().PID()
	run(t, "/unused", "show", "--url", url, "k").ends(0, fmt.Sprintf("session %d from 127.0.0.1", pid))
	run(t, "/unused", "show", "--url", url, "k", "--json").ends(0, fmt.Sprintf(`"pid": %d`, pid))
	run(t, "/unused", "break", "--url", url, "k", "--yes").ends(69, "pg_terminate_backend")
}

func TestTableFits(t *testing.T) {
	now := time.Now()
	got := formatTable([]holding{
		{Holding: locker.Holding{
			Key: "nightly-report", Holder: "deploy@worker-17.eu-west-1.example.com pid 1234567: report",
			Since: now.Add(-119 * time.Minute), Remaining: 9999 * time.Millisecond, Waiters: 12,
		}},
		{Holding: locker.Holding{Key: "/usr/local/bin/backup --all", Holder: "cron", Waiters: -1}},
	}, now)
	const want = `KEY             HOLDER                                     AGE  EXPIRES  WAITERS
nightly-report  deploy@worker-17.eu… pid 1234567: report  119m     9.9s       12
/usr/local/bin/backup --all
                cron                                         ?        ?        ?
`
	if got != want || strings.Index(got, "\n") > 80 {
		t.Errorf("got\n%swant\n%s", got, want)
	}
}

func TestControlCharactersInLabel(t *testing.T) {
	t.Parallel()
	const controls = "\x1b\x7f\u009b\u202e\U000e0001"
	locks := lockFolder(t)
	hold(t, locks, "--key", "k", "--holder", "é"+controls)
	var got string
	for _, line := range []string{"show", "show k", "run --key k -n true", "show --json"} {
		if got = run(t, locks, strings.Fields(line)...).output(); strings.ContainsAny(got, controls) || !strings.Contains(got, "é") {
			t.Errorf("%s printed %q", line, got)
		}
	}
	var all []holdingJSON
	if err := json.Unmarshal([]byte(got), &all); err != nil || len(all) != 1 || all[0].Holder != "é"+controls {
		t.Errorf("the JSON does not decode to the label: %s (%v)", got, err)
	}
}
