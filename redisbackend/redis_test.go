package redisbackend_test

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
)

// long is a TTL that does not end while a test runs.
const long = time.Minute

// eventTimeout bounds the wait for an event. It is well under long, so that the end of a lease
// cannot stand in for the event.
const eventTimeout = 15 * time.Second

// start starts a private server.
func start(t testing.TB, args ...string) *servertest.Server {
	t.Helper()
	return servertest.Redis(t, servertest.RedisOptions{Private: true, Args: args})
}

// open opens a Backend as another process would, but does not wait for a new server.
func open(t testing.TB, rawURL string) *redisbackend.Backend {
	t.Helper()
	return openConfig(t, rawURL, locker.Config{})
}

func openConfig(t testing.TB, rawURL string, cfg locker.Config) *redisbackend.Backend {
	t.Helper()
	return redistest.Open(t, servertest.SkipRecovery(rawURL), cfg)
}

// direct returns a plain go-redis client.
func direct(t testing.TB, server *servertest.Server) *redis.Client {
	t.Helper()
	return redistest.Direct(t, server)
}

func request(key string) locker.Request {
	return locker.Request{Key: key, ID: uuid.NewString(), TTL: long}
}

func try(key string) locker.Request {
	req := request(key)
	req.NoWait = true
	return req
}

func lasting(req locker.Request, ttl time.Duration) locker.Request {
	req.TTL = ttl
	return req
}

var acquire = servertest.Acquire

var release = servertest.Release

// cleanUp is the lease by which a caller withdraws a request.
func cleanUp(req locker.Request) locker.Lease { return locker.Lease{Key: req.Key, ID: req.ID} }

// answer is what an Acquire in the background returned, and when.
type answer struct {
	lease locker.Lease
	err   error
	at    time.Time
}

// wait starts an Acquire in the background and returns when the queue has n waiters.
func wait(ctx context.Context, t testing.TB, l *redisbackend.Backend, req locker.Request, n int) <-chan answer {
	t.Helper()
	answered := make(chan answer, 1)
	go func() {
		lease, err := l.Acquire(ctx, req)
		answered <- answer{lease, err, time.Now()}
	}()
	eventually(t, "the request stands in the queue", func() bool { return waiters(t, l, req.Key) >= n })
	return answered
}

func waiters(t testing.TB, l *redisbackend.Backend, key string) int {
	t.Helper()
	holding, err := l.Inspect(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	return holding.Waiters
}

var eventually = servertest.Eventually

// granted waits for the end of a background Acquire.
func granted(t testing.TB, answered <-chan answer, within time.Duration) answer {
	t.Helper()
	select {
	case a := <-answered:
		if a.err != nil {
			t.Fatalf("acquire: %v", a.err)
		}
		return a
	case <-time.After(within):
		t.Fatalf("not granted within %v", within)
		return answer{}
	}
}

// wantWakeUps checks that waiters do not depend on their periodic poll, which comes after more than
// a second. The function handoff returns how late a new waiter was granted the key. One handoff
// cannot tell a poll from a stall of the machine, so the limit applies to the sum of several.
func wantWakeUps(t *testing.T, handoff func(key string) time.Duration) {
	t.Helper()
	const handoffs = 8
	var total time.Duration
	for i := range handoffs {
		total += handoff(fmt.Sprint(i))
	}
	if total > handoffs*time.Second/2 {
		t.Errorf("%d handoffs took %v: the waiters were not woken", handoffs, total)
	}
}

// tap observes a Locker's traffic. Its functions may block to delay it, and may be nil.
type tap struct {
	beforeWrite, afterRead func(addr string, data []byte)
}

func (p tap) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return tappedConn{conn, p, addr}, nil
}

type tappedConn struct {
	net.Conn
	tap  tap
	addr string
}

func (c tappedConn) Write(data []byte) (int, error) {
	if c.tap.beforeWrite != nil {
		c.tap.beforeWrite(c.addr, data)
	}
	return c.Conn.Write(data)
}

func (c tappedConn) Read(data []byte) (int, error) {
	n, err := c.Conn.Read(data)
	if c.tap.afterRead != nil {
		c.tap.afterRead(c.addr, data[:n])
	}
	return n, err
}
