package pgbackend_test

import (
	"context"
	"errors"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// The session is terminated and the key is taken just before the release is sent.
func TestReleaseAfterTermination(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	observer, admin := open(t, rawURL), direct(t, rawURL)
	var once sync.Once
	b := tap(t, rawURL, func(c *tapped, p []byte) ([]byte, error) {
		if releases(string(p)) {
			once.Do(func() {
				session, _, err := observer.InspectSession(t.Context(), "k")
				if err != nil {
					t.Error(err)
				}
				column(t, admin, "SELECT pg_terminate_backend($1)::text", session.PID)
				awaitFree(t, observer)
			})
		}
		return p, nil
	})
	if err := b.Release(t.Context(), acquire(t, b, try("k"))); !errors.Is(err, locker.ErrLost) {
		t.Errorf("release of a lock that another had meanwhile: %v, want ErrLost", err)
	}
}

// A release without a reply is not a lost lock, so it triggers no compensation.
func TestReleaseWithoutReply(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var died atomic.Bool
	b := openDying(t, shared(t), func(d *dying, text string) {
		if releases(text) {
			d.dead.Store(true)
			died.Store(true)
		}
	})
	client, err := locker.New(b, locker.WithTTL(time.Second))
	if err != nil {
		t.Fatal(err)
	}
	err = client.Do(t.Context(), "k", func(context.Context, *locker.Lock) error { return nil },
		locker.WithCompensation(func(_ context.Context, lost *locker.LostError) error {
			t.Errorf("compensation ran: %v", lost)
			return nil
		}))
	if err != nil {
		t.Errorf("Do: %v", err)
	}
	if !died.Load() {
		t.Error("no connection was dropped")
	}
	if err := client.Close(); err != nil {
		t.Error(err)
	}
}

// An abandoned attempt on a dead connection does not block the key.
func TestAcquireWithoutReply(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	ctx, expire := manualDeadline(t)
	var died atomic.Bool
	b := tap(t, shared(t), func(c *tapped, p []byte) ([]byte, error) {
		if strings.Contains(string(p), "EXECUTE locker_acquire") && died.CompareAndSwap(false, true) {
			expire()
			c.onWrite = func(*tapped, []byte) ([]byte, error) { return nil, nil }
			return nil, nil
		}
		return p, nil
	})
	if _, err := b.Acquire(ctx, request("k")); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("an Acquire without an answer: %v", err)
	}
	release(t, b, granted(t, wait(t.Context(), b, request("k"))))
}

// tunnel is a connection that a deadline closes, as with WebSocket tunnels.
type tunnel struct{ net.Conn }

func (c tunnel) SetReadDeadline(t time.Time) error {
	if !t.IsZero() {
		_ = c.Close()
	}
	return nil
}

func TestTunnel(t *testing.T) {
	t.Parallel()
	b := openConfig(t, shared(t), locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return tunnel{conn}, err
	}})
	lease := acquire(t, b, request("k"))
	for range 10 {
		release(t, b, acquire(t, b, request("other")))
	}
	release(t, b, lease)
}

// trickle is a connection that delivers a few bytes at a time.
type trickle struct{ net.Conn }

func (c trickle) Read(p []byte) (int, error) { return c.Conn.Read(p[:min(len(p), 10)]) }

func TestTLS(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{TLS: true})
	b := openConfig(t, strings.Replace(server.URL, "sslmode=disable", "sslmode=require", 1), locker.Config{
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return trickle{conn}, err
		},
	})
	lease := acquire(t, b, request("k"))
	for range 10 {
		release(t, b, acquire(t, b, request("other")))
	}
	release(t, b, lease)
}

func TestWithdrawBeforeReply(t *testing.T) {
	t.Parallel()
	asked := make(chan struct{})
	b := openDying(t, shared(t), func(d *dying, text string) {
		if strings.Contains(text, "EXECUTE locker_acquire") && !d.dead.Swap(true) {
			close(asked)
		}
	})
	req := request("k")
	answered := wait(t.Context(), b, req)
	<-asked
	ctx, expire := manualDeadline(t)
	withdrawn := make(chan error, 1)
	go func() { withdrawn <- b.Release(ctx, locker.Lease{Key: "k", ID: req.ID}) }()
	select {
	case got := <-answered:
		if got.err == nil {
			t.Error("a request that was withdrawn was granted")
		}
	case <-time.After(2 * time.Second): // after 3 s the silent session is given up anyway
		t.Error("a request that was withdrawn is still running")
	}
	select {
	case err := <-withdrawn:
		t.Fatalf("withdraw returned %v while the attempt has no reply", err)
	case <-time.After(50 * time.Millisecond):
	}
	expire()
	if err := receive(t, "the withdrawal", withdrawn); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("withdraw: got %v, want DeadlineExceeded", err)
	}
}

// A waiter recovers from dead connections long before its TTL.
func TestWaitOnDeadConnections(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	var epoch atomic.Int64
	var conns sync.Map
	b := openDying(t, rawURL, func(d *dying, _ string) {
		if born, _ := conns.LoadOrStore(d, epoch.Load()); born != epoch.Load() {
			d.dead.Store(true)
		}
	})
	other := open(t, rawURL)
	lease := acquire(t, other, request("k"))
	release(t, b, acquire(t, b, request("before")))
	waiting := waitAtServer(t, b, request("k"))
	epoch.Add(1)
	conns.Range(func(d, _ any) bool { d.(*dying).dead.Store(true); return true })
	release(t, other, lease)
	select {
	case got := <-waiting:
		if got.err != nil {
			t.Error(got.err)
		}
	case <-time.After(12 * time.Second):
		t.Error("the lock has been free for 12 s")
	}
}

// The connection is reset at each message of a lock's life cycle, before and after delivery.
func TestResetAtEveryMessage(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	observer := open(t, rawURL)
	for _, waits := range []bool{false, true} {
		for _, more := range []string{"", "&ddl=false&sequence=public.none"} {
			for _, delivered := range []bool{false, true} {
				for at := 1; ; at++ {
					if !resetAt(t, observer, rawURL+more, waits, at, delivered) {
						t.Logf("the cycle has %d messages", at-1)
						break
					}
					if at > 50 {
						t.Fatal("the cycle does not end")
					}
				}
			}
		}
	}
}

// The same, for a role that may not see or terminate its own sessions.
func TestResetWithAssumedRole(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	observer, admin := open(t, server.URL), direct(t, server.URL)
	app := withRole(t, server.URL, "")
	for _, sql := range []string{
		"CREATE ROLE owner", "GRANT owner TO app", "ALTER ROLE app SET role = owner", "GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO owner",
	} {
		if _, err := admin.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	at := 1
	for ; resetAt(t, observer, app, false, at, true); at++ {
	}
	if at < 10 {
		t.Errorf("the cycle had only %d messages", at-1)
	}
}

// resetAt runs one life cycle with a reset at message n, and reports whether it got that far.
func resetAt(t *testing.T, observer locker.Locker, rawURL string, waits bool, n int, delivered bool) bool {
	t.Helper()
	var messages atomic.Int32
	errReset := errors.New("reset by the test")
	queued, markQueued := context.WithCancel(t.Context())
	defer markQueued()
	dial := dialTapped(func(c *tapped, p []byte) ([]byte, error) {
		if strings.Contains(string(p), "EXECUTE locker_wait") {
			markQueued()
		}
		if messages.Add(1) != int32(n) {
			return p, nil
		}
		if delivered {
			_, _ = c.Conn.Write(p)
		}
		_ = c.Conn.(*net.TCPConn).SetLinger(0)
		_ = c.Close()
		return nil, errReset
	})
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	began := time.Now()
	key := "k" + strconv.Itoa(n)
	if l, err := locker.OpenLocker(ctx, rawURL, locker.Config{Dial: dial}); err == nil {
		client, err := locker.New(l)
		if err != nil {
			t.Fatal(err)
		}
		released := make(chan error, 1)
		if waits {
			lease := acquire(t, observer, try(key))
			context.AfterFunc(queued, func() { released <- observer.Release(ctx, lease) })
		} else {
			released <- nil
		}
		if lock, err := client.Acquire(ctx, key); err == nil {
			_ = lock.Extend(ctx)
			_ = lock.Release(ctx)
		}
		_ = client.Close()
		markQueued()
		if err := <-released; err != nil {
			t.Error(err)
		}
		lease, err := observer.Acquire(t.Context(), try(key))
		if err != nil {
			t.Errorf("reset at message %d, delivered %v, waits %v: the observer got %v", n, delivered, waits, err)
		} else {
			release(t, observer, lease)
		}
		_ = l.Close()
	}
	if took := time.Since(began); took > 5*time.Second {
		t.Errorf("reset at message %d, delivered %v, waits %v: the cycle took %v", n, delivered, waits, took)
	}
	return messages.Load() >= int32(n)
}

// An Acquire without a deadline returns even if the server never comes back.
func TestServerStaysDown(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	var attempts atomic.Int64
	b := tap(t, server.URL, func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int64(strings.Count(string(p), "EXECUTE locker_acquire")))
		return p, nil
	})
	acquire(t, b, request("neighbor"))
	if err := server.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	answer := make(chan error, 1)
	go func() {
		_, err := b.Acquire(context.Background(), try("k"))
		answer <- err
	}()
	eventually(t, "the attempt is sent", func() bool { return attempts.Load() > 1 })
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-answer:
		wantError(t, err, "unreachable for 10s")
	case <-time.After(20 * time.Second):
		t.Error("no answer for 20 s")
	}
}

func TestDeadlineDuringOutage(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	var cut atomic.Bool
	l := tap(t, rawURL, func(c *tapped, p []byte) ([]byte, error) {
		if strings.Contains(string(p), "EXECUTE locker_acquire") {
			cut.Store(true)
			_ = c.Close()
		}
		if cut.Load() {
			return nil, net.ErrClosed
		}
		return p, nil
	})
	ctx, expire := manualDeadline(t)
	req := request("k")
	answered := wait(ctx, l, req)
	eventually(t, "the attempt has failed", func() bool { return l.AttemptFailed(req.ID) })
	expire()
	if err := receive(t, "Acquire", answered).err; !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want DeadlineExceeded and ErrUnavailable", err)
	}
}

// Opening a session may take longer than the TTL.
func TestSlowSetup(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	const ttl = time.Second
	holder := open(t, rawURL)
	l := tap(t, rawURL, func(c *tapped, p []byte) ([]byte, error) {
		if strings.Contains(string(p), "server_version_num") {
			time.Sleep(1100 * time.Millisecond)
		}
		return p, nil
	})
	release(t, l, acquire(t, l, withTTL(request("free"), ttl)))
	lease := acquire(t, holder, request("held"))
	waiting := waitAtServer(t, l, withTTL(request("held"), ttl))
	release(t, holder, lease)
	release(t, l, granted(t, waiting))
}
