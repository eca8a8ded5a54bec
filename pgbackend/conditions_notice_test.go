package pgbackend_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

// terminateHolder ends the session that holds the key "k", and waits until it has exited.
func terminateHolder(t *testing.T, observer *pgbackend.Backend) {
	t.Helper()
	session, _, err := observer.InspectSession(t.Context(), "k")
	servertest.Must(t, err)
	column(t, direct(t, shared(t)), "SELECT pg_terminate_backend($1, $2)::text", session.PID, timeout.Milliseconds())
}

// The session ends after the server's grant, while the attempt waits for the release before it.
func TestNoGrantOnAnEndedSession(t *testing.T) {
	t.Parallel()
	observer := open(t, shared(t))
	f := startFailingRelease(t, true)
	ended, err := observer.Inspect(t.Context(), "k")
	servertest.Must(t, err)
	terminateHolder(t, observer)
	if granted(t, f.next).Token == ended.Token {
		t.Error("Acquire returned the grant of a session that had ended")
	}
}

func TestEveryHolderOfASessionIsTold(t *testing.T) {
	t.Parallel()
	l := open(t, shared(t)+oneSession)
	unrenewed := request("unrenewed")
	unrenewed.NoExtend = true
	requests := []locker.Request{request("k"), reading(request("read")), reading(request("read")), unrenewed}
	lost := make(chan locker.Reason, len(requests))
	for _, req := range requests {
		req.Lost = func(reason locker.Reason) { lost <- reason }
		acquire(t, l, req)
	}
	terminateHolder(t, l)
	for range requests {
		wantDisconnected(t, lost)
	}
}

func TestHolderIsToldBeforeItsKeyIsFreed(t *testing.T) {
	t.Parallel()
	for _, cause := range []string{"break", "close"} {
		t.Run(cause, func(t *testing.T) {
			l, observer := open(t, shared(t)+oneSession), open(t, shared(t))
			told, resume, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
			req := request("k")
			req.Lost = func(locker.Reason) {
				close(told)
				<-resume
			}
			lease := acquire(t, l, req)
			if cause == "break" {
				go func() { done <- l.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}) }()
			} else {
				go func() { done <- l.Close() }()
			}
			receive(t, "the report of the loss", told)
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			for _, rival := range []locker.Locker{l, observer} {
				if _, err := rival.Acquire(ctx, try("k")); !errors.Is(err, locker.ErrHeld) && !errors.Is(err, locker.ErrClosed) {
					t.Errorf("a rival was not refused while the holder was being told: %v", err)
				}
			}
			brief, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
			defer cancel()
			if _, err := l.Extend(brief, lease); err == nil {
				t.Error("a revoked lease was renewed")
			}
			close(resume)
			servertest.Must(t, receive(t, cause, done))
		})
	}
}

// Any statement that finds itself on another session revokes the locks of its own.
func TestStatementOnForeignSession(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ statement, with string }{
		"acquire":     {"EXECUTE locker_acquire", "EXECUTE unknown"},
		"release":     {"EXECUTE locker_release", "EXECUTE unknown"},
		"stray-reply": {"EXECUTE locker_release", "SELECT 1, 2 --"},
	} {
		t.Run(name, func(t *testing.T) {
			var moved atomic.Bool
			l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
				if moved.Load() {
					return rewritten(p, c.statement, c.with), nil
				}
				return p, nil
			})
			_, lost := revocable(t, l, "neighbor", long)
			moved.Store(true)
			if lease, err := l.Acquire(t.Context(), try("k")); err == nil {
				go func() { _ = l.Release(t.Context(), lease) }()
			}
			wantDisconnected(t, lost)
		})
	}
}

// The connection breaks during a Release. That succeeds only if the lock has lasted until it was sent.
func TestReleaseOnABrokenConnection(t *testing.T) {
	t.Parallel()
	t.Run("expired", func(t *testing.T) {
		l := tap(t, shared(t)+oneSession, func(c *tapped, p []byte) ([]byte, error) {
			if releases(string(p)) {
				return nil, c.Close()
			}
			return p, nil
		})
		lease := acquire(t, l, request("k"))
		l.SetClock(testClock{suspended: long})
		if l.Release(t.Context(), lease) == nil {
			t.Error("Release succeeded, although the lock may have expired first")
		}
	})
	t.Run("unsent", func(t *testing.T) {
		pooler := servertest.PgBouncer(t, start(t), "session") // a statement waits for the previous reply
		blocked := make(chan *tapped, 1)
		l := tap(t, pooler.URL+oneSession, func(c *tapped, p []byte) ([]byte, error) {
			if isHeartbeat(p) {
				blocked <- c
				return nil, nil
			}
			return p, nil
		})
		lease := acquire(t, l, request("k"))
		go func() { _, _ = l.Extend(t.Context(), lease) }()
		conn := receive(t, "the heartbeat", blocked)
		time.AfterFunc(100*time.Millisecond, func() { _ = conn.Close() })
		if err := l.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
			t.Errorf("a release that was never sent: got %v, want ErrLost", err)
		}
	})
}
