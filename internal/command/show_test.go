//go:build linux

package command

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
	"github.com/locker/locker/internal/test/servertest"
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
	want := `\AKEY +HOLDER +TOKEN +AGE +EXPIRES +WAITERS\na\?\[31mred +.* pid \d+: sleep .*\njob +.* pid \d+: sh +\d+ +[\d.]+s +[\d.]+s +0\n\z`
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

func TestReaders(t *testing.T) {
	t.Parallel()
	locks := lockFolder(t)
	readers := []*started{hold(t, locks, "--key", "k", "-s", "--ttl", "6s"), hold(t, locks, "--key", "k", "--shared", "--ttl", "6s")}
	run(t, locks, "run", "--key", "k", "-sn", "true").ends(0, "")
	run(t, locks, "run", "--key", "k", "-n", "true").ends(exitHeld, "is held")
	run(t, locks, "show").ends(0, "2 readers")
	run(t, locks, "show", "k").ends(0, "READERS  2\n")
	run(t, locks, "show", "k", "--json").ends(0, `"readers": 2`)
	run(t, locks, "break", "k", "--force", "--yes").ends(0, "revoked: k (reader")
	for _, reader := range readers {
		reader.ends(exitLost, "was lost")
	}
	run(t, locks, "show", "k", "--permits", "2").ends(exitNo, "0 of 2 permits")
}

// Inspecting must not create the token sequence, which the application's role might be unable to use.
func TestShowOnPostgres(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	run(t, "/unused", "show", "--url", server.URL, "k").ends(1, "k is free")
	run(t, "/unused", "break", "--force", "--yes", "--url", server.URL, "k").ends(1, "")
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

	// Taking a lock without the sequence gets advice, but no warning.
	if s := run(t, "/unused", "run", "--key", "k", "--url", server.URL+"&ddl=false", "true"); s.code() != 0 || s.output() != "" {
		t.Errorf("without the sequence: got %d, %q; want a silent success", s.code(), s.output())
	}
	run(t, "/unused", "run", "--key", "k", "--verbose", "--url", server.URL+"&ddl=false", "true").ends(0, "CREATE SEQUENCE")
	run(t, "/unused", "check", "--review", server.URL).ends(0, "CREATE SEQUENCE")

	// A lock without a token, as LockTx takes it.
	if _, err := conn.Exec(t.Context(), "SELECT pg_advisory_lock($1)", pgbackend.LockID("p", "k")); err != nil {
		t.Fatal(err)
	}
	url, pid := server.URL+"&prefix=p", conn.PgConn().PID()
	run(t, "/unused", "show", "--url", url, "k").ends(0, fmt.Sprintf("session %d from 127.0.0.1", pid))
	run(t, "/unused", "show", "--url", url, "k", "--json").ends(0, fmt.Sprintf(`"pid": %d`, pid))
	run(t, "/unused", "break", "--url", url, "k", "--yes").ends(69, "pg_terminate_backend")
}

func TestShowAsReadOnlyRole(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	defer hold(t, "/unused", "--url", server.URL, "--key", "k").stop()
	conn, err := pgx.Connect(t.Context(), server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	if _, err := conn.Exec(t.Context(), `CREATE ROLE reader LOGIN IN ROLE pg_read_all_data;
		ALTER ROLE reader SET default_transaction_read_only = on`); err != nil {
		t.Fatal(err)
	}
	url := strings.Replace(server.URL, "postgres@", "reader@", 1)
	run(t, "/unused", "show", "--url", url, "k").ends(0, "TOKEN")
	run(t, "/unused", "show", "--url", url, "other").ends(1, "other is free")
	run(t, "/unused", "run", "--key", "k", "--url", url, "true").ends(exitUsage, "can only read")
}

func TestFormatTable(t *testing.T) {
	now := time.Now()
	all := []holding{
		{Holding: locker.Holding{
			Key: "nightly-report", Holder: "deploy@worker-17.example.com pid 1234567: report", Token: 1798229522000000,
			Since: now.Add(-119 * time.Minute), Remaining: 9999 * time.Millisecond, Waiters: 12,
		}},
		{Holding: locker.Holding{Key: "/usr/local/bin/backup --all", Holder: "cron", Token: 7, Waiters: -1}},
	}
	for width, want := range map[int]string{
		80: `
KEY             HOLDER                             TOKEN   AGE  EXPIRES  WAITERS
nightly-report  deploy@wor…567: report  1798229522000000  119m     9.9s       12
/usr/local/bin/backup --all
                cron                                   7     ?        ?        ?
`,
		0: `
KEY                          HOLDER                                                       TOKEN   AGE  EXPIRES  WAITERS
nightly-report               deploy@worker-17.example.com pid 1234567: report  1798229522000000  119m     9.9s       12
/usr/local/bin/backup --all  cron                                                             7     ?        ?        ?
`,
	} {
		if got := "\n" + formatTable(all, now, width); got != want {
			t.Errorf("width %d: got%swant%s", width, got, want)
		}
	}
}

func TestNamesArePrintedAsStored(t *testing.T) {
	t.Parallel()
	const key, label, url = "user:alice@corp.com:42", "deploy:alice@web1/nightly", "redis://u:hunter2@db/0"
	locks := lockFolder(t)
	hold(t, locks, "--key", key, "--holder", label)
	hold(t, locks, "--key", "sync "+url, "--holder", url)
	for _, line := range []string{
		"show", "show --json", "show " + key, "run -n --key " + key + " --holder " + label + " true",
		"run -n --key=" + key + " true", "break --yes " + key,
	} {
		got := run(t, locks, strings.Fields(line)...).output()
		if !strings.Contains(got, key) || !strings.Contains(got, label) {
			t.Errorf("%s printed %q, want the key and the label", line, got)
		}
		if n := strings.Count(got, url); line == "show --json" && n != 2 || line != "show --json" && n != 0 {
			t.Errorf("%s printed %q, want the URL's password in JSON only", line, got)
		}
	}
}

func TestMaskURLs(t *testing.T) {
	for _, text := range []string{
		"user:alice@corp.com:42", "redis:alice@web1", "reset-password=1", "password=42", "ssh://git@host/repo",
		"https://host:8443/users/a@b", "https://host:8443?to=a@b", "https://host/reset-password=1", "http://h:80 by a@b",
	} {
		if got := maskURLs(text); got != text {
			t.Errorf("maskURLs(%q) = %q, want it unchanged", text, got)
		}
	}
	for _, text := range []string{
		"redis://:SECRET@db", "pg_dump postgres://u:SECRET@db/app a:b@c/d", "--from=https://a@b:SECRET@host/",
		"postgres://db/app?password=SECRET&sslmode=require", "host=db password=SECRET",
	} {
		if got, want := maskURLs(strings.Replace(text, "SECRET", "p@ss:w", 1)), strings.Replace(text, "SECRET", "xxxxx", 1); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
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
