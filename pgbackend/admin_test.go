package pgbackend_test

import (
	"errors"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/pgbackend"
)

func TestInspect(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	l := open(t, rawURL+"&application_name=nightly+job+%C3%A9")
	look := open(t, rawURL)
	const ttl = 20 * time.Second
	if holding, err := look.Inspect(t.Context(), "k"); err != nil || holding.Token != 0 {
		t.Errorf("a free lock: %+v, %v", holding, err)
	}
	if _, ok, err := look.InspectSession(t.Context(), "k"); err != nil || ok {
		t.Errorf("the session of a free lock: %v, %v", ok, err)
	}
	began := time.Now()
	lease := acquire(t, l, withTTL(request("k"), ttl))
	wait(t.Context(), look, withTTL(request("k"), ttl))
	eventually(t, "the request waits at the server", func() bool { return waiters(t, l, "k") == 1 })
	holding, err := look.Inspect(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	if holding.Key != "k" || holding.Token != lease.Token || holding.Waiters != 1 || holding.Remaining > ttl || holding.Remaining < ttl/2 {
		t.Errorf("a held lock: %+v", holding)
	}
	session, ok, err := look.InspectSession(t.Context(), "k")
	if err != nil || !ok {
		t.Fatal(ok, err)
	}
	if session.Addr == "" || session.TTL != ttl || session.Started.Before(began.Add(-time.Minute)) || session.Started.After(time.Now().Add(time.Second)) {
		t.Errorf("its session: %+v", session)
	}
	if !strings.Contains(session.Label, "nightly job") {
		t.Errorf("its session's label is %q", session.Label)
	}
	admin := direct(t, rawURL)
	if got := column(t, admin, "SELECT application_name FROM pg_stat_activity WHERE pid = $1", session.PID); len(got) != 1 || got[0] != session.Label {
		t.Errorf("the process %d has the labels %q, want %q", session.PID, got, session.Label)
	}
}

func TestInspectManyOfOneSession(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	l, look := open(t, rawURL), open(t, rawURL)
	tokens := map[string]uint64{}
	for _, key := range strings.Split(strings.Repeat("k,", 200), ",")[:200] {
		key += strings.Repeat("x", len(tokens))
		tokens[key] = acquire(t, l, request(key)).Token
	}
	for key, token := range tokens {
		if holding, err := look.Inspect(t.Context(), key); err != nil || holding.Token != token {
			t.Fatalf("a lock with token %d: %+v, %v", token, holding, err)
		}
	}
}

// Break terminates the session of a holder that does not respond.
func TestBreakStuckHolder(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	var stuck atomic.Bool
	l := tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
		if stuck.Load() {
			return nil, nil
		}
		return p, nil
	})
	operator := open(t, rawURL)
	lease, lost := revocable(t, l, "k", long)
	stuck.Store(true)
	if err := operator.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token - 1}); !errors.Is(err, locker.ErrLost) {
		t.Errorf("break of an older grant: %v, want ErrLost", err)
	}
	began := time.Now()
	if err := operator.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); err != nil {
		t.Fatal(err)
	}
	if took := time.Since(began); took > 2*time.Second {
		t.Errorf("break took %v", took)
	}
	release(t, operator, acquire(t, operator, try("k")))
	select {
	case <-lost:
	case <-time.After(time.Second):
		t.Error("the loss was not reported")
	}
	if err := operator.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); !errors.Is(err, locker.ErrLost) {
		t.Errorf("break of a lock that is free: %v, want ErrLost", err)
	}
}

func TestBreakWithoutPermission(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	owner := open(t, server.URL)
	app := withRole(t, server.URL, "")
	if _, err := direct(t, server.URL).Exec(t.Context(), "GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO app"); err != nil {
		t.Fatal(err)
	}
	operator := open(t, app)
	var stuck atomic.Bool
	holder := tap(t, server.URL, func(_ *tapped, p []byte) ([]byte, error) {
		if stuck.Load() {
			return nil, nil
		}
		return p, nil
	})
	lease := acquire(t, holder, request("k"))
	stuck.Store(true)
	wantError(t, operator.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}), "lacks a permission")
	if _, err := owner.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("after a break that was refused: %v, want ErrHeld", err)
	}
	if holding, err := operator.Inspect(t.Context(), "k"); err != nil || holding.Token != lease.Token || holding.Remaining != 0 {
		t.Errorf("another user's lock: %+v, %v; want its token, and no Remaining", holding, err)
	}
}

// TestDocument runs the SQL in docs/postgres.md.
func TestDocument(t *testing.T) {
	t.Parallel()
	server := start(t)
	admin := direct(t, server.URL)
	if _, err := admin.Exec(t.Context(), "CREATE ROLE app LOGIN"); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile("../docs/postgres.md")
	if err != nil {
		t.Fatal(err)
	}
	blocks := regexp.MustCompile("(?s)```sql\n(.*?)```").FindAllStringSubmatch(string(text), -1)
	if len(blocks) != 4 {
		t.Fatalf("there are %d blocks of SQL, want 4", len(blocks))
	}
	sequence, table, number, holder := blocks[0][1], blocks[1][1], blocks[2][1], blocks[3][1]
	if _, err := admin.Exec(t.Context(), sequence); err != nil {
		t.Errorf("the sequence: %v", err)
	}
	l := open(t, server.URL+"&ddl=false&application_name=documented")
	if got := l.Capabilities().Fencing; got != locker.FencingCrash {
		t.Errorf("with the documented sequence tokens survive %v", got)
	}
	acquire(t, l, request("invoice/42"))
	id := column(t, admin, "SELECT id::text FROM ("+strings.TrimSuffix(strings.TrimSpace(number), ";")+") AS _(id)")
	if want := strconv.FormatInt(pgbackend.LockID(pgbackend.DefaultPrefix, "invoice/42"), 10); len(id) != 1 || id[0] != want {
		t.Errorf("the lock ID is %q, want %s", id, want)
	}
	found := column(t, admin, "SELECT application_name FROM ("+strings.TrimSuffix(strings.TrimSpace(strings.ReplaceAll(holder, "LOCK_ID", id[0])), ";")+") AS _")
	if len(found) != 1 || found[0] != "locker hold 60000ms documented" {
		t.Errorf("the lock is held by %q", found)
	}
	if _, err := admin.Exec(t.Context(), table); err != nil {
		t.Errorf("the guard's table: %v", err)
	}
	if strings.Trim(table, ";\n") != pgbackend.GuardTable {
		t.Errorf("the documented table is not GuardTable: %s", table)
	}
	if err := pgbackend.Guard(t.Context(), begin(t, admin), "k", 1); err != nil {
		t.Errorf("Guard with the documented table: %v", err)
	}
}

func TestInspectAfterHandoff(t *testing.T) {
	t.Parallel()
	holder, waiter := open(t, shared(t)), open(t, shared(t))
	lease := handoff(t, holder, waiter, "k")
	if holding, err := holder.Inspect(t.Context(), "k"); err != nil || holding.Waiters != 0 || holding.Token != lease.Token {
		t.Errorf("got %+v, %v; want token %d and no waiters", holding, err, lease.Token)
	}
}

// A token marker has 40 bits, which the sequence passes through in 13 days.
func TestInspectOldLock(t *testing.T) {
	t.Parallel()
	server := start(t)
	l := open(t, server.URL)
	lease := acquire(t, l, request("k"))
	column(t, direct(t, server.URL), "SELECT setval('locker_tokens', $1)::text", lease.Token+1<<42)
	if holding, err := l.Inspect(t.Context(), "k"); err != nil || holding.Token != lease.Token {
		t.Errorf("got %+v, %v; want token %d", holding, err, lease.Token)
	}
}

// A holder that is stuck before it shows its token is not reported as free.
func TestInspectWithoutToken(t *testing.T) {
	t.Parallel()
	operator, stuck := open(t, shared(t)), direct(t, shared(t))
	exec(t, stuck, "SET application_name = 'locker hold 1000ms stuck'")
	column(t, stuck, "SELECT pg_advisory_lock($1)::text", pgbackend.LockID(t.Name()+":", "k"))
	_, err := operator.Inspect(t.Context(), "k")
	wantError(t, err, "handed over")
	if s, ok, err := operator.InspectSession(t.Context(), "k"); err != nil || !ok || s.PID != int(stuck.PgConn().PID()) {
		t.Errorf("got %+v, %t, %v; want the stuck session", s, ok, err)
	}
}

func TestReview(t *testing.T) {
	t.Parallel()
	l := open(t, shared(t))
	for _, topic := range []string{"tokens", "pooler", "permissions", "capacity", "replicas"} {
		wantFinding(t, l, topic, locker.SeverityOK)
	}
	wantFinding(t, open(t, shared(t)+"&max_locks=10000000"), "capacity", locker.SeverityWarning)
}

// wantFinding checks the severity of a topic and returns its message.
func wantFinding(t *testing.T, l locker.Reviewer, topic string, want locker.Severity) string {
	t.Helper()
	findings, err := l.Review(t.Context())
	i := slices.IndexFunc(findings, func(f locker.Finding) bool { return f.Topic == topic })
	if err != nil || i < 0 || findings[i].Severity != want {
		t.Fatalf("Review = %v, %v; want %s: %v", findings, err, topic, want)
	}
	return findings[i].Message
}
