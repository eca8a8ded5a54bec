package pgbackend_test

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
)

// A sequence counts microseconds.
const (
	oneToken     int64 = 16
	oneSecond    int64 = 1_000_000
	stoppedClock       = 1_000_000_000 * oneSecond
)

// mover runs the statements that move a sequence of its own, at the time stoppedClock.
type mover struct {
	query.Statements
	t    *testing.T
	conn *pgx.Conn
	oid  int64
}

func newMover(t *testing.T, value int64) mover {
	t.Helper()
	m, name := mover{t: t}.onNewSession(), "moved_"+rand.Text()
	exec(t, m.conn, fmt.Sprintf("CREATE SEQUENCE %s INCREMENT %d", name, oneToken))
	servertest.Must(t, m.conn.QueryRow(t.Context(), "SELECT $1::text::regclass::int8", name).Scan(&m.oid))
	m.set(value)
	return m
}

func (m mover) onNewSession() mover {
	m.conn = direct(m.t, shared(m.t))
	return m
}

func (m mover) run(sql string) error {
	_, err := m.conn.Exec(m.t.Context(), strings.NewReplacer(
		m.Ping(), "SELECT",
		"clock_timestamp()", fmt.Sprintf("to_timestamp(%d)", stoppedClock/oneSecond),
		"lock_timeout = 1000", "lock_timeout = 0",
	).Replace(sql))
	return err
}

func (m mover) set(value int64) {
	exec(m.t, m.conn, fmt.Sprintf("SELECT setval(%d, %d)", m.oid, value))
}

// wantAt allows for the few tokens that reading the sequence uses up.
func (m mover) wantAt(want int64) {
	m.t.Helper()
	var got int64
	servertest.Must(m.t, m.conn.QueryRow(m.t.Context(), "SELECT pg_sequence_last_value($1::int8)", m.oid).Scan(&got))
	if got < want || got > want+10*oneToken {
		m.t.Errorf("the sequence is at the clock %+d µs, want %+d µs", got-stoppedClock, want-stoppedClock)
	}
}

func TestJump(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ from, want int64 }{
		"far-behind":  {from: stoppedClock - oneSecond, want: stoppedClock},
		"just-behind": {from: stoppedClock - 100*oneToken, want: stoppedClock + 900*oneToken},
		"ahead":       {from: stoppedClock, want: stoppedClock + 100_000*oneToken},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t, c.from)
			exec(t, m.conn, "SET synchronous_commit = off; BEGIN")
			servertest.Must(t, m.run(m.Jump(m.oid)))
			m.wantAt(c.want)
			if got := column(t, m.conn, "SHOW synchronous_commit")[0]; got != "on" {
				t.Errorf("the jump commits with synchronous_commit = %s", got)
			}
		})
	}
}

func TestCatchUp(t *testing.T) {
	t.Parallel()
	const near, ahead = stoppedClock - oneSecond*9/10, stoppedClock + oneSecond
	for name, c := range map[string]struct{ from, known, want int64 }{
		"far-behind":  {from: stoppedClock - 2*oneSecond, want: stoppedClock},
		"just-behind": {from: near, want: near + 1000*oneToken},
		"ahead":       {from: ahead, want: ahead},
		"below-known": {from: stoppedClock, known: ahead, want: ahead},
	} {
		t.Run(name, func(t *testing.T) {
			m := newMover(t, c.from)
			servertest.Must(t, m.run(m.CatchUp(m.oid, c.known)))
			m.wantAt(c.want)
		})
	}
}

// The second session has seen the gap before the first closes it and issues tokens.
func TestOneCatchUpAtATime(t *testing.T) {
	t.Parallel()
	const behind, issued = stoppedClock - 2*oneSecond, stoppedClock + oneSecond
	first := newMover(t, behind)
	exec(t, first.conn, "BEGIN")
	servertest.Must(t, first.run(first.CatchUp(first.oid, 0)))
	first.set(behind)

	second, done := first.onNewSession(), make(chan error, 1)
	pid := second.conn.PgConn().PID()
	go func() { done <- second.run(second.CatchUp(second.oid, 0)) }()
	eventually(t, "the second session waits", func() bool {
		if len(done) > 0 {
			t.Fatalf("a catch-up returned %v during another", <-done)
		}
		return len(column(t, first.conn, "SELECT mode FROM pg_locks WHERE pid = $1 AND NOT granted", pid)) > 0
	})
	first.set(issued)
	exec(t, first.conn, "COMMIT")
	servertest.Must(t, receive(t, "the second catch-up", done))
	first.wantAt(issued)
}
