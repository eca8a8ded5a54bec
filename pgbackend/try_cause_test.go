package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/session"
)

// Behind readers, a writer's rounds are all one attempt, which can outlast an outage by hours.
func TestAnsweredRoundSupersedesAFailedTry(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	var attempts, rounds atomic.Int32
	resetInTry := func(_ *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("EXECUTE locker_wait")) {
			rounds.Add(1)
		} else if bytes.Contains(p, []byte("EXECUTE locker_acquire")) && attempts.Add(1) == 3 { // after "own" and the first try
			return nil, &net.OpError{Op: "write", Err: syscall.ECONNRESET}
		}
		return p, nil
	}
	down, recovered := context.WithCancel(t.Context())
	defer recovered()
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if attempts.Load() == 2 { // the waiter's session
			<-down.Done()
		} else if attempts.Load() > 2 && down.Err() == nil { // the second try
			recovered()
			return nil, &net.OpError{Op: "dial", Err: syscall.EHOSTUNREACH}
		}
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return &tapped{Conn: conn, onWrite: resetInTry}, err
	}
	waiter := openConfig(t, server.URL+"&connect_timeout=30&listen=never", locker.Config{Dial: dial})
	acquire(t, open(t, server.URL), reading(try("k")))
	acquire(t, waiter, try("own")) // so that the wait needs a new session

	ctx, expire := manualDeadline(t)
	answered := wait(ctx, waiter, request("k"))
	servertest.Eventually(t, "a round has been answered", func() bool { return rounds.Load() > 1 })
	expire()
	wantOnlyHeld(t, servertest.Receive(t, answered).err)
}

// One wait's try is given up while the other wait is behind it. That one's own try never gets a session.
func TestTryThatIsGivenUpExplainsTheNextWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const stall = 2 * time.Second // longer than the pause between tries, but shorter than pool.StallTimeout
	server := start(t)
	var loginsHang, silent atomic.Bool
	givenUp := make(chan struct{}, 1)
	stallInTry := func(_ *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("EXECUTE locker_acquire")) && silent.Swap(false) {
			time.Sleep(stall)
			givenUp <- struct{}{}
			return nil, session.ErrNoReply
		}
		return p, nil
	}
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if loginsHang.Load() {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return &tapped{Conn: conn, onWrite: stallInTry}, err
	}
	holder := open(t, server.URL)
	waiter := openConfig(t, server.URL+"&connect_timeout=30&listen=never", locker.Config{Dial: dial})
	acquire(t, waiter, try("own")) // so that the waits need new sessions
	loginsHang.Store(true)

	ctx, expire := manualDeadline(t)
	var waits []<-chan answer
	for _, req := range []locker.Request{request("a"), request("b")} {
		acquire(t, holder, try(req.Key))
		waits = append(waits, wait(ctx, waiter, req))
		servertest.Eventually(t, "the request waits", func() bool { return waiter.AttemptFailed(req.ID) })
	}
	silent.Store(true)
	servertest.Receive(t, givenUp)
	time.Sleep(stall) // for both to take note
	expire()
	for _, answered := range waits {
		if err := servertest.Receive(t, answered).err; !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
			t.Errorf("got %v, want ErrUnavailable and not ErrHeld", err)
		}
	}
}

func TestFullServerDoesNotExplainAWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	acquire(t, open(t, server.URL), try("k"))
	var dials atomic.Int32
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	waiter := openConfig(t, withRole(t, server.URL, "IN ROLE postgres")+"&listen=never", locker.Config{Dial: dial})
	acquire(t, waiter, try("own")) // so that the wait needs a new session
	exec(t, direct(t, server.URL), "ALTER ROLE app CONNECTION LIMIT 0")
	dials.Store(0)

	ctx, expire := manualDeadline(t)
	answered := wait(ctx, waiter, request("k"))
	servertest.Eventually(t, "the wait asks for a session", func() bool { return dials.Load() > 0 })
	time.Sleep(200 * time.Millisecond) // into the pause that follows the refusal
	expire()
	wantOnlyHeld(t, servertest.Receive(t, answered).err)
}

// The server answers the request's tries all along, so other calls must keep their patience.
func TestTimeInTheQueueIsNoOutage(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	var unreachable atomic.Bool
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if unreachable.Load() {
			pace.Sleep(ctx, outage.Pause)
			return nil, &net.OpError{Op: "dial", Err: syscall.EHOSTUNREACH}
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	waiter := openConfig(t, server.URL+"&connect_timeout=30&listen=never", locker.Config{Dial: dial})
	acquire(t, open(t, server.URL), try("k"))
	acquire(t, waiter, try("own")) // so that the wait needs a new session
	unreachable.Store(true)

	ctx, cancel := context.WithTimeout(t.Context(), 3*outage.Pause)
	defer cancel()
	if _, err := waiter.Acquire(ctx, request("k")); !errors.Is(err, syscall.EHOSTUNREACH) {
		t.Fatalf("got %v, want the failure to connect", err)
	}
	if waiter.InKnownOutage(ctx) {
		t.Error("one failure counts as a long outage")
	}
}

func wantOnlyHeld(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, locker.ErrHeld) || errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrHeld and not ErrUnavailable", err)
	}
}
