package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// Calls that time out on a stalled session leave a bounded number of statements behind, and do not
// hold up the other sessions.
func TestAbandonedCallsAreBounded(t *testing.T) {
	t.Parallel()
	var stalled atomic.Bool
	var renewals, attempts atomic.Int64
	// The tap would take a LISTEN on the healthy session for a statement of the stalled one.
	l := tap(t, shared(t)+"&listen=never", func(c *tapped, p []byte) ([]byte, error) {
		if !stalled.Load() || bytes.Contains(p, []byte("3600000")) {
			return p, nil
		}
		renewals.Add(int64(bytes.Count(p, []byte("EXECUTE locker_ping"))))
		attempts.Add(int64(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return nil, nil
	})
	lease, other := acquire(t, l, request("held")), acquire(t, l, withTTL(request("other"), time.Hour))
	if sharder, ok := locker.As[locker.Sharder](l); !ok || sharder.Shard(lease) == sharder.Shard(other) {
		t.Error("two sessions are not two shards")
	}
	stalled.Store(true)
	var refusals atomic.Int64
	var all sync.WaitGroup
	const calls, limit = 400, 128
	for i := range calls {
		all.Go(func() {
			time.Sleep(time.Duration(i) * time.Millisecond)
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			if i%10 == 0 {
				_, _ = l.Extend(ctx, lease) // it times out
			} else if _, err := l.Acquire(ctx, request(strconv.Itoa(i))); errors.Is(err, locker.ErrRefused) {
				refusals.Add(1)
			}
		})
	}
	all.Wait()
	if renewals.Load() != 1 || attempts.Load() > limit {
		t.Errorf("sent %d renewals and %d attempts, want 1 and at most %d", renewals.Load(), attempts.Load(), limit)
	}
	if refusals.Load() == 0 || refusals.Load()+attempts.Load() > calls*9/10 {
		t.Errorf("%d calls match ErrRefused, and %d were sent", refusals.Load(), attempts.Load())
	}
	acquire(t, l, withTTL(request("another"), time.Hour))
}

// A statement that the server rejects needs no clean-up.
func TestRejectedAttemptIsRefused(t *testing.T) {
	t.Parallel()
	server := start(t)
	var sent atomic.Int64
	l := tap(t, server.URL, func(_ *tapped, p []byte) ([]byte, error) {
		sent.Add(1)
		return rewritten(p, "EXECUTE locker_acquire", "DO $$BEGIN RAISE disk_full; END$$; EXECUTE locker_acquire"), nil
	})
	for try := range 2 { // the first also opens the session
		before := sent.Load()
		req := request("k")
		if _, err := l.Acquire(t.Context(), req); !errors.Is(err, locker.ErrRefused) || !errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("got %v, want ErrRefused and ErrUnavailable", err)
		}
		release(t, l, locker.Lease{Key: req.Key, ID: req.ID})
		if n := sent.Load() - before; try == 1 && n != 1 {
			t.Errorf("sent %d messages, want 1", n)
		}
	}
}

// A session that was given up counts toward max_conns until the server has ended it.
func TestAbandonedSessionsCount(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	l := tap(t, shared(t)+"&max_conns=3&application_name=abandoned", func(c *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("EXECUTE locker_acquire")) {
			_, _ = c.Conn.Write(rewritten(p, "EXECUTE locker_acquire", "SELECT pg_sleep(10); EXECUTE locker_acquire"))
			return nil, net.ErrClosed
		}
		return rewritten(p, "pg_terminate_backend", "abs"), nil // as for a role that may not
	})
	for i := range 5 {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		if _, err := l.Acquire(ctx, request(strconv.Itoa(i))); err == nil {
			t.Fatal("acquired a lock on a broken connection")
		}
		cancel()
	}
	if got := sessionsOf(t, direct(t, shared(t)), "abandoned"); len(got) > 3 {
		t.Errorf("sessions %q, want at most 3", got)
	}
}

// Callers that retry at once do not make the backend connect at their own rate.
func TestFailedConnectionsAreSpaced(t *testing.T) {
	t.Parallel()
	var dials atomic.Int64
	l := openConfig(t, shared(t), locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if dials.Add(1) > 1 {
			return nil, errors.New("refused by the test")
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	began := time.Now()
	for range 5 {
		_, err := l.Acquire(t.Context(), request("k"))
		wantError(t, err, "refused by the test")
	}
	if took := time.Since(began); took < 400*time.Millisecond {
		t.Errorf("five connections in %v, want a pause of 100 ms after each", took)
	}
}
