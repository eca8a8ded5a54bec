package pgbackend_test

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
)

func TestCallsReachOnlyTheirOwnGrant(t *testing.T) {
	t.Parallel()
	l, other := open(t, shared(t)), open(t, shared(t))
	req := request("k")
	lease := acquire(t, l, req)
	req.Key = "another key"
	if got, err := l.Acquire(t.Context(), req); err == nil {
		t.Errorf("a request for another key got the lease of %q", got.Key)
	}
	if _, err := other.Extend(t.Context(), lease); err == nil {
		t.Error("another backend has renewed the lease")
	}
	release(t, l, locker.Lease{Key: req.Key, ID: req.ID})
	release(t, l, locker.Lease{Key: "k", ID: "another request"})
	wantHeld(t, other, "k")
}

func TestEachReaderHasItsOwnHold(t *testing.T) {
	t.Parallel()
	l, observer := open(t, shared(t)+oneSession), open(t, shared(t))
	first, second := acquire(t, l, reading(try("k"))), acquire(t, l, reading(try("k")))
	release(t, l, first)
	release(t, l, first)
	wantHeld(t, observer, "k")
	release(t, l, second)
}

func TestLockTxWaitsForAReader(t *testing.T) {
	t.Parallel()
	l, conn := open(t, shared(t)), direct(t, shared(t))
	acquire(t, l, reading(try("k")))
	exec(t, conn, "SET lock_timeout = 10")
	if err := l.LockTx(t.Context(), begin(t, conn), "k"); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("LockTx beside a reader: got %v, want ErrHeld", err)
	}
}

// A round's timeout is caught on the server, so the round ends without an error.
func TestEndOfARoundIsNoGrant(t *testing.T) {
	t.Parallel()
	forBothWaits(t, func(t *testing.T, rawURL string) {
		holder := open(t, rawURL)
		acquire(t, holder, request("written"))
		acquire(t, holder, reading(request("read")))
		for _, req := range []locker.Request{request("read"), reading(request("written")), request("written")} {
			var rounds atomic.Int32
			l := tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
				rounds.Add(int32(bytes.Count(p, []byte("EXECUTE locker_wait"))))
				return rewritten(p, "'375')", "'5')"), nil // shortens the round
			})
			call := wait(t.Context(), l, req)
			eventually(t, "two rounds have ended", func() bool { return rounds.Load() > 2 || len(call) > 0 })
			if len(call) > 0 {
				t.Fatalf("the wait ended while the key was held: %+v", <-call)
			}
			servertest.Must(t, l.Close())
		}
	})
}

// A pooler can lead several clients to one server session. Here they take turns on a connection.
func TestSessionHasOneOwner(t *testing.T) {
	t.Parallel()
	const former, owner, newcomer query.Statements = 1, 2, 3
	idle := query.Timeout{Idle: long}
	for _, mode := range []query.Mode{query.Exclusive, query.Shared} {
		conn := direct(t, shared(t))
		pid := int64(conn.PgConn().PID())
		claim := func(s query.Statements, pid int64) string {
			return s.Claim(pid, query.Server{PLpgSQL: true}, "no_such_sequence", idle)
		}
		key := query.KeyOf(t.Name(), string(mode))
		attempt := query.Attempt{Key: key, Mode: mode, Timeout: idle}

		wantNoEffect(t, conn, "a claim of another process", claim(former, pid+1))
		exec(t, conn, claim(former, pid))
		exec(t, conn, claim(owner, pid))
		exec(t, conn, owner.Acquire(attempt))
		wantNoEffect(t, conn, "a claim of a session with a lock", claim(newcomer, pid))
		for _, sql := range []string{
			former.Acquire(attempt), former.Ping(), former.Reset(), former.SetTimeout(idle), former.Listen(false),
			former.Wait(key, mode, time.Millisecond, idle), former.Resume(key), former.LeaveQueue(key, mode),
			former.Release(key, mode, 1),
		} {
			wantNoEffect(t, conn, "a former owner's statement", sql)
		}
	}
}

// wantNoEffect expects that the server fails sql, and leaves the session's locks as they are.
func wantNoEffect(t *testing.T, conn *pgx.Conn, what, sql string) {
	t.Helper()
	locks := func() int64 {
		tag, err := conn.Exec(t.Context(), "SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()")
		servertest.Must(t, err)
		return tag.RowsAffected()
	}
	before := locks()
	if _, err := conn.Exec(t.Context(), sql); err == nil || locks() != before {
		t.Fatalf("%s took effect: %.80s", what, sql)
	}
}
