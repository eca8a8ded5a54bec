package pgbackend_test

import (
	"context"
	"testing"
	"time"
)

// TestShortProgramsStayBehindTheClock: each program that is alone on the server jumps. However many come one after the other, as with a script that
// runs the command, their tokens do not outrun the clock, which is all that is left when the sequence is lost.
func TestShortProgramsStayBehindTheClock(t *testing.T) {
	t.Parallel()
	server := start(t)
	admin := direct(t, server.URL)
	program := func() uint64 {
		eventually(t, "no program is left", func() bool {
			return len(ask(t, admin, "SELECT mode FROM pg_locks WHERE locktype = 'advisory'")) == 0
		})
		l := open(t, server.URL)
		defer l.Close()
		return acquire(t, l, request("k")).Token
	}
	var last uint64
	for range 30 {
		last = program()
	}
	ask(t, admin, "DROP SEQUENCE locker_tokens")
	if next := program(); next <= last {
		t.Errorf("token %d follows %d, which was %v ahead of the clock", next, last, time.Duration(last-next)*time.Microsecond)
	}
}

// TestJumpWithoutTheClock: where the server's clock is behind the sequence, the jump alone covers what a crash has forgotten.
func TestJumpWithoutTheClock(t *testing.T) {
	t.Parallel()
	server := start(t, forgetful...)
	l, admin := open(t, server.URL), direct(t, server.URL)
	ask(t, admin, "SELECT setval('locker_tokens', $1)::text", time.Now().Add(time.Hour).UnixMicro())
	release(t, l, acquire(t, l, request("k")))
	ask(t, admin, "BEGIN")                                                                     // a commit would wake the writer of the log
	ask(t, admin, "SELECT max(nextval('locker_tokens'))::text FROM generate_series(1, 99000)") // the locks of others
	last := acquire(t, l, request("k")).Token
	if err := server.Crash(t.Context()); err != nil {
		t.Fatal(err)
	}
	if next := acquire(t, open(t, server.URL), request("k")).Token; next <= last {
		t.Errorf("token %d follows %d", next, last)
	}
}

// TestNoJumpBesideAWaiter: a jump reads the sequence and then sets it, which would take back what is drawn in between. So none is made while there is
// a session that draws tokens, also one that has given up a wait.
func TestNoJumpBesideAWaiter(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, waiter, admin := open(t, server.URL), open(t, server.URL), direct(t, server.URL)
	last := acquire(t, holder, request("k")).Token
	ctx, cancel := context.WithCancel(t.Context())
	waiting := wait(ctx, waiter, request("k"))
	eventually(t, "one waits", func() bool { return waiters(t, holder, "k") == 1 })
	cancel()
	<-waiting
	eventually(t, "none waits", func() bool { return waiters(t, holder, "k") == 0 })
	eventually(t, "only the waiter is left to draw tokens", func() bool {
		return len(ask(t, admin, "SELECT pg_terminate_backend(pid)::text FROM pg_stat_activity WHERE application_name LIKE 'locker hold %'")) == 0
	})
	if next := acquire(t, open(t, server.URL), request("k")).Token; next-last > 100*16 {
		t.Errorf("the sequence has jumped from %d to %d", last, next)
	}
}
