package pool

import (
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	_ "github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/token"
)

func newPool(t *testing.T, config *pgx.ConnConfig) *Pool {
	t.Helper()
	sequence, err := query.ParseSequence("public.tokens")
	servertest.Must(t, err)
	p := New(Config{
		Dialer:   &session.Dialer{Config: config, Sequence: sequence},
		Tokens:   &token.Source{Sequence: sequence},
		Holders:  1,
		Waiters:  1,
		Records:  1,
		Notified: func(string) {},
		Ended:    func(*Member) {},
	})
	t.Cleanup(p.Close)
	return p
}

// expireIdle shortens the idle limits, and waits until every session has left the pool.
func expireIdle(t *testing.T, p *Pool) {
	t.Helper()
	p.mu.Lock()
	all := slices.Clone(p.members)
	if p.control != nil {
		all = append(all, p.control)
	}
	for _, s := range all {
		s.keep = time.Nanosecond
		s.check.Reset(0)
	}
	p.mu.Unlock()
	for _, s := range all {
		servertest.Receive(t, s.Gone())
	}
}

func TestLastSessionsOutliveTheirTimers(t *testing.T) {
	ctx := t.Context()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	admin, err := pgx.Connect(ctx, server.URL)
	servertest.Must(t, err)
	defer admin.Close(ctx)
	exec := func(sql string) {
		_, err := admin.Exec(ctx, sql)
		servertest.Must(t, err)
	}
	awaitSessions := func(want int, label string) {
		servertest.Eventually(t, "the server has only the expected sessions", func() (ok bool) {
			const count = `SELECT count(*) = $1 AND count(*) FILTER (WHERE application_name LIKE $2) = $1
				FROM pg_stat_activity WHERE usename = 'app'`
			servertest.Must(t, admin.QueryRow(ctx, count, want, label).Scan(&ok))
			return ok
		})
	}
	exec("CREATE ROLE app")
	config := admin.Config()
	config.User = "app"
	p := newPool(t, config)

	for _, login := range []string{"LOGIN", "NOLOGIN", "NOLOGIN", "LOGIN"} {
		exec("ALTER ROLE app " + login)
		_, err := p.Query(ctx, query.PID)
		servertest.Must(t, err)
		_, err = p.Exec(ctx, query.PID)
		servertest.Must(t, err)
		awaitSessions(minSessions, "%000ms%")
		expireIdle(t, p)
		awaitSessions(minSessions, "locker idle 0ms%")
	}
	p.Close()
	awaitSessions(0, "%")
}

func TestNoSpareBehindPooler(t *testing.T) {
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	config, err := pgx.ParseConfig(servertest.PgBouncer(t, server, "session").URL)
	servertest.Must(t, err)
	p := newPool(t, config)
	_, err = p.Query(t.Context(), query.PID)
	servertest.Must(t, err)
	_, err = p.Exec(t.Context(), query.PID)
	servertest.Must(t, err)
	expireIdle(t, p)
	if spare := p.takeSpare(); spare != nil {
		spare.Close()
		t.Error("an idle pool keeps one of the pooler's sessions")
	}
}
