package integration

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/servertest"
)

// tappedConn calls received before it delivers data.
type tappedConn struct {
	net.Conn
	received func()
}

func (c tappedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received()
	return n, err
}

// handover is a lock that one process holds, and a backend through which another takes it over.
type handover struct {
	fixture
	key      string
	holder   *locker.Client
	lock     *locker.Lock
	receiver locker.Locker

	onReply atomic.Pointer[func()] // runs before the receiver gets a reply
}

func newHandover(t *testing.T, url string) *handover {
	t.Helper()
	h := &handover{fixture: fixture{T: t}, key: uuid.NewString()}
	var err error
	h.holder, err = locker.Open(t.Context(), url, locker.WithTTL(time.Hour))
	h.want(err, nil)
	t.Cleanup(func() { _ = h.holder.Close() })
	h.lock = h.acquire(h.holder, h.key)
	received := func() {
		if f := h.onReply.Load(); f != nil {
			(*f)()
		}
	}
	h.receiver, err = locker.OpenLocker(t.Context(), url, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return tappedConn{conn, received}, nil
	}})
	h.want(err, nil)
	t.Cleanup(func() { _ = h.receiver.Close() })
	return h
}

func (h *handover) inspect() locker.Holding {
	h.Helper()
	held, err := h.holder.Inspect(h.Context(), h.key)
	h.want(err, nil)
	return held
}

// withoutReply runs call, and cancels it once the key has changed hands. The reply arrives only after
// call has returned.
func (h *handover) withoutReply(call func(context.Context) error) {
	h.Helper()
	before := h.inspect()
	ctx, cancel := context.WithCancel(h.Context())
	defer cancel()
	returned, markReturned := context.WithTimeout(h.Context(), timeout)
	defer markReturned()
	h.onReply.Store(new(func() {
		if held, err := h.holder.Inspect(ctx, h.key); err != nil || held.ID != before.ID {
			cancel()
			<-returned.Done()
		}
	}))
	defer h.onReply.Store(nil)
	if err := call(ctx); err == nil || errors.Is(err, locker.ErrLost) {
		h.Fatalf("got %v, want an unknown outcome", err)
	}
}

func (h *handover) wantLockedAfterClose() {
	h.Helper()
	h.want(h.receiver.Close(), nil)
	if held := h.inspect(); held.Token != h.lock.Token() {
		h.Errorf("the key is held with token %d, want %d", held.Token, h.lock.Token())
	}
}

// The work that a lock protects is not finished while the lock changes hands.
func TestCloseAfterUnconfirmedTransferKeepsTheKey(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, start := range map[string]func(*testing.T) string{
		"redis": func(t *testing.T) string { return servertest.Redis(t, servertest.RedisOptions{}).URL },
		"etcd":  func(t *testing.T) string { return servertest.Etcd(t, servertest.EtcdOptions{}).URL },
		"postgres-table": func(t *testing.T) string {
			return tableURL(servertest.Postgres(t, servertest.PostgresOptions{}))
		},
		"mariadb-table": func(t *testing.T) string { return servertest.MariaDB(t, servertest.MariaDBOptions{}).URL },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			url := start(t)
			t.Run("break --safe", func(t *testing.T) {
				h := newHandover(t, url)
				from := locker.Lease{Key: h.key, ID: h.inspect().ID, Token: h.lock.Token(), State: backend.Revocation{}}
				to := locker.Request{Key: h.key, ID: uuid.NewString(), TTL: time.Second, NoWait: true, NoExtend: true}
				h.withoutReply(func(ctx context.Context) error {
					_, err := h.receiver.(locker.Transferer).Transfer(ctx, from, to)
					return err
				})
				_ = h.lock.Release(t.Context()) // the former holder's clean-up must not free the key either
				h.wantLockedAfterClose()
			})
			t.Run("Attach", func(t *testing.T) {
				h := newHandover(t, url)
				ticket, err := h.lock.Detach(t.Context(), time.Hour)
				h.want(err, nil)
				client, err := locker.New(h.receiver, locker.WithTTL(time.Hour))
				h.want(err, nil)
				h.withoutReply(func(ctx context.Context) error {
					_, err := client.Attach(ctx, ticket)
					return err
				})
				h.want(client.Close(), nil)
				h.wantLockedAfterClose()
			})
		})
	}
}
