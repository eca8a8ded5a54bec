package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
)

// recoveryTTL outlasts the pause of a server that seems new.
const recoveryTTL = 8 * time.Second

// process returns a Client with the backend's default settings. Its dialer may be nil.
func process(t *testing.T, rawURL string, dial func(context.Context, string, string) (net.Conn, error)) *locker.Client {
	t.Helper()
	return clientOn(t, redistest.Open(t, rawURL, locker.Config{Dial: dial}))
}

func clientOn(t *testing.T, l locker.Locker) *locker.Client {
	t.Helper()
	client, err := locker.New(l, locker.WithTTL(recoveryTTL))
	servertest.Must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func hold(t *testing.T, client *locker.Client, key string, opts ...locker.Option) *locker.Lock {
	t.Helper()
	lock, err := client.Acquire(t.Context(), key, opts...)
	servertest.Must(t, err)
	return lock
}

// contest has rival wait for the key of held. The function that it returns requires that held had ended
// when rival got the key.
func contest(t *testing.T, held *locker.Lock, rival *locker.Client) (judge func()) {
	t.Helper()
	verdict := make(chan error, 1)
	go func() {
		_, err := rival.Acquire(t.Context(), held.Key(), locker.WithWait(time.Minute))
		if err == nil && held.Err() == nil {
			err = errors.New("the key has two holders")
		}
		verdict <- err
	}()
	return func() {
		t.Helper()
		servertest.Must(t, <-verdict)
	}
}

// cutOff is a dialer that can stop making connections.
type cutOff struct{ atomic.Bool }

func (c *cutOff) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if c.Load() {
		return nil, &net.OpError{Op: "dial", Err: syscall.EHOSTUNREACH}
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// startVolatile starts a server without an append-only file, as Redis does by default.
func startVolatile(t *testing.T) *servertest.Server { return start(t, "--appendonly", "no") }

func TestFirstLockOnANewServer(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	l := redistest.Open(t, startVolatile(t).URL, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := l.Acquire(ctx, try("k")); err != nil || log.Len() > 0 {
		t.Errorf("Acquire returned %v, and the log is %q", err, &log)
	}
}

func TestRestartGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	t.Run("holder-reconnects", func(t *testing.T) {
		t.Parallel()
		server := startVolatile(t)
		var cut cutOff
		held := hold(t, process(t, server.URL, cut.dial), "k", locker.WithTTL(long))
		cut.Store(true)
		servertest.Must(t, server.Crash(t.Context()))
		time.AfterFunc(300*time.Millisecond, func() { cut.Store(false) })
		contest(t, held, process(t, server.URL, nil))()
	})
	t.Run("holder-is-cut-off-and-a-bystander-reconnects", func(t *testing.T) {
		t.Parallel()
		server := startVolatile(t)
		var cut cutOff
		holder, bystander := process(t, server.URL, cut.dial), process(t, server.URL, nil)
		servertest.Must(t, hold(t, bystander, "earlier").Release(t.Context()))
		time.Sleep(2 * time.Second) // the server's uptime is in whole seconds
		held := hold(t, holder, "k")
		cut.Store(true)
		servertest.Must(t, server.Crash(t.Context()))
		contest(t, held, process(t, server.URL, nil))()
	})
	t.Run("holder-is-cut-off-and-a-snapshot-is-loaded", func(t *testing.T) {
		t.Parallel()
		server := startVolatile(t)
		var cut cutOff
		holder := process(t, server.URL, cut.dial)
		do(t, server, "save")
		held := hold(t, holder, "k")
		cut.Store(true)
		servertest.Must(t, server.Crash(t.Context()))
		contest(t, held, process(t, server.URL, nil))()
	})
	t.Run("the-marker-is-denied", func(t *testing.T) {
		t.Parallel()
		server := start(t, "--appendonly", "no", "--user", "default", "on", "nopass", "~locker:{k*", "&*", "+@all")
		var cut cutOff
		holder, rival := process(t, server.URL, cut.dial), process(t, server.URL, nil)
		held := hold(t, holder, "k")
		judge := contest(t, held, rival)
		cut.Store(true)
		servertest.Must(t, server.Crash(t.Context()))
		judge()
	})
}

func TestAppendOnlyFileShortensTheRecovery(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	held := hold(t, process(t, server.URL, nil), "held", locker.WithTTL(long))
	servertest.Must(t, server.Crash(t.Context()))
	hold(t, process(t, server.URL, nil), "free", locker.WithTTL(long), locker.WithWait(eventTimeout))
	servertest.Must(t, held.Extend(t.Context()))
}

// A hosted service promotes a replica that has missed the grant, and moves its name there.
func TestPromotionGivesNoSecondHolder(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	primary := start(t, "--repl-diskless-sync-delay", "0")
	host, port, _ := net.SplitHostPort(primary.Addr)
	replica := start(t, "--replicaof", host, port)
	holder := process(t, primary.URL, nil)
	eventually(t, "the replica has the marker", func() bool { return do(t, replica, "dbsize") == "1" })
	do(t, replica, "replicaof", "no", "one")
	held := hold(t, holder, "k")
	servertest.Must(t, primary.Kill(t.Context()))
	contest(t, held, process(t, replica.URL, nil))()
}

// recovering returns a server whose marker is that of a predecessor.
func recovering(t *testing.T) *servertest.Server {
	t.Helper()
	server := startVolatile(t)
	do(t, server, "set", "locker:{%run}", "0000000000000000 former former 0 0 used")
	return server
}

func TestRecoveringServerFailsAnImpatientCall(t *testing.T) {
	t.Parallel()
	server := recovering(t)
	client := process(t, server.URL, nil)
	hold(t, clientOn(t, open(t, server.URL)), "read", locker.WithShared(), locker.WithTTL(long))
	for name, c := range map[string]struct {
		key string
		opt locker.Option
	}{
		"no wait": {"k", locker.WithNoWait()},
		"wait":    {"k", locker.WithWait(time.Hour)},
		"reader":  {"read", locker.WithShared()},
		"permit":  {"k", locker.WithPermits(3)},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), eventTimeout)
		_, err := client.Acquire(ctx, c.key, c.opt, locker.WithTTL(long))
		if !errors.Is(err, locker.ErrUnavailable) || !strings.Contains(err.Error(), "has just started") || ctx.Err() != nil {
			t.Errorf("%s: Acquire returned %v, want ErrUnavailable with the cause before the deadline", name, err)
		}
		cancel()
	}
}

func TestRecoveringServerServesHoldersAndPings(t *testing.T) {
	t.Parallel()
	server := recovering(t)
	skipping, l := open(t, server.URL), redistest.Open(t, server.URL, locker.Config{})
	lease, err := l.Transfer(t.Context(), acquire(t, skipping, try("k")), try("k"))
	servertest.Must(t, err)
	wantExtend(t, l, lease, nil)
	wantExcluded(t, l, try("k"))
	release(t, l, lease)
	ctx, cancel := context.WithTimeout(t.Context(), recoveryTTL/2)
	defer cancel()
	servertest.Must(t, clientOn(t, l).Ping(ctx))
}

func TestRecoveryLastsForTheRequestsTTL(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const ttl = 5 * time.Second // a waiter that does not poll loses its position sooner
	began := time.Now()
	l := redistest.Open(t, recovering(t).URL, locker.Config{})
	var waiting []<-chan answer
	for n := range 3 {
		waiting = append(waiting, wait(t.Context(), t, l, lasting(request("queue"), ttl), n+1))
	}
	if lease := acquire(t, l, lasting(try("k"), ttl)); lease.Start.Before(began.Add(ttl - time.Second/2)) {
		t.Errorf("a lock was granted %v after the start", lease.Start.Sub(began))
	}
	for _, next := range waiting {
		release(t, l, granted(t, next, ttl/2).lease)
	}
}

func TestLossNamesTheRestart(t *testing.T) {
	t.Parallel()
	server := startVolatile(t)
	deaf := start(t, "--appendonly", "no", "--rename-command", "SUBSCRIBE", "hidden")
	client, deafClient := clientOn(t, open(t, server.URL)), clientOn(t, open(t, deaf.URL))
	slow := locker.WithTTL(long)
	broken, told := hold(t, client, "broken", slow), hold(t, client, "told", slow)
	renewed, released := hold(t, deafClient, "renewed", slow), hold(t, deafClient, "released", slow)
	reading := hold(t, deafClient, "reading", slow, locker.WithShared())
	brokenUnheard := hold(t, deafClient, "broken", slow)

	servertest.Must(t, open(t, server.URL).Break(t.Context(), locker.Holding{Key: "broken", Token: broken.Token()}))
	servertest.Must(t, open(t, deaf.URL).Break(t.Context(), locker.Holding{Key: "broken", Token: brokenUnheard.Token()}))
	servertest.Receive(t, broken.Done())
	for _, err := range []error{broken.Err(), brokenUnheard.Extend(t.Context())} {
		if !errors.Is(err, locker.ErrLost) || strings.Contains(err.Error(), "restart") {
			t.Errorf("a broken lock ended with %v", err)
		}
	}
	servertest.Must(t, errors.Join(server.Crash(t.Context()), deaf.Crash(t.Context())))
	servertest.Receive(t, told.Done())
	for _, err := range []error{told.Err(), renewed.Extend(t.Context()), reading.Extend(t.Context()), released.Release(t.Context())} {
		if lost, ok := errors.AsType[*locker.LostError](err); !ok || lost.Reason != locker.ReasonTaken || !strings.Contains(err.Error(), "restart") {
			t.Errorf("a lock that the server has lost ended with %v", err)
		}
	}
}

func TestOpenWarnsIfARestartCannotBeSeen(t *testing.T) {
	t.Parallel()
	server := start(t, "--rename-command", "INFO", "hidden")
	for params, warns := range map[string]bool{"": true, "?skip_recovery=true": false} {
		var log bytes.Buffer
		l := redistest.Open(t, server.URL+params, locker.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		acquire(t, l, try(fmt.Sprint(warns)))
		if strings.Contains(log.String(), "skip_recovery") != warns {
			t.Errorf("%q: the log is %q", params, &log)
		}
	}
}
