package etcdbackend_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

// eventTimeout bounds the wait for an event. It is well under the TTL of a test's requests, so that
// neither expiry nor polling can stand in for the event.
const eventTimeout = 15 * time.Second

// fixture is a key prefix on a server.
type fixture struct {
	t      *testing.T
	server *servertest.Server
	prefix string
	admin  *clientv3.Client // bypasses the backend
	clock  suspendable      // used by backends from wrap and dial
}

// shared returns a fixture on the shared server.
func shared(t *testing.T) *fixture {
	if sharedServer == nil {
		return private(t) // reports why there is no server
	}
	return newFixture(t, sharedServer)
}

// private returns a fixture on a new server with the given flags.
func private(t *testing.T, flags ...string) *fixture {
	opts := servertest.EtcdOptions{Args: append([]string{"--bcrypt-cost=4"}, flags...)}
	return newFixture(t, servertest.Etcd(t, opts))
}

func newFixture(t *testing.T, server *servertest.Server) *fixture {
	return &fixture{t: t, server: server, prefix: uuid.NewString() + "/", admin: etcdtest.Direct(t, server.URL)}
}

func (f *fixture) url() string { return f.server.URL + "/" + f.prefix }

func (f *fixture) open() *etcdbackend.Backend { return open(f.t, f.url()) }

// dial returns a Backend whose client has the given options.
func (f *fixture) dial(opts ...grpc.DialOption) *etcdbackend.Backend {
	return f.wrap(f.client(opts...))
}

func (f *fixture) client(opts ...grpc.DialOption) *clientv3.Client {
	return newClient(f.t, clientv3.Config{Endpoints: []string{f.server.Addr}, DialOptions: opts})
}

// dialTwice is dial with two endpoints, so that the Backend hedges.
func (f *fixture) dialTwice(opts ...grpc.DialOption) *etcdbackend.Backend {
	client := f.client(opts...)
	client.SetEndpoints(f.server.Addr, f.server.Addr)
	return f.wrap(client)
}

func (f *fixture) wrap(client *clientv3.Client) *etcdbackend.Backend {
	b, err := etcdbackend.NewWithClock(f.t.Context(), client, etcdbackend.Options{Prefix: f.prefix}, &f.clock)
	must(f.t, err)
	f.t.Cleanup(func() { must(f.t, b.Close()) })
	return b
}

// lastEntry returns the newest key in a lock's queue.
func (f *fixture) lastEntry(key string) *mvccpb.KeyValue {
	f.t.Helper()
	resp, err := f.admin.Get(f.t.Context(), f.prefix+key+"\x00", clientv3.WithLastCreate()...)
	if err != nil || len(resp.Kvs) == 0 {
		f.t.Fatalf("no entry for %q: %v", key, err)
	}
	return resp.Kvs[0]
}

// wantClean closes the clients, and checks that a private server has no leases and no locks.
func (f *fixture) wantClean(clients ...io.Closer) {
	f.t.Helper()
	for _, c := range clients {
		must(f.t, c.Close())
	}
	leases, err := f.admin.Leases(f.t.Context())
	must(f.t, err)
	keys, err := f.admin.Get(f.t.Context(), f.prefix, clientv3.WithPrefix())
	must(f.t, err)
	if len(leases.Leases) > 0 || len(keys.Kvs) > 0 {
		f.t.Errorf("left behind: leases %v, keys %v", leases.Leases, keys.Kvs)
	}
}

// suspendable is the clock of a machine that the test can suspend.
type suspendable struct{ slept atomic.Int64 }

func (c *suspendable) suspend(d time.Duration) { c.slept.Add(int64(d)) }

func (c *suspendable) Now() clock.Reading {
	now := clock.System().Now()
	now.Boot += time.Duration(c.slept.Load())
	return now
}

func newClient(t *testing.T, config clientv3.Config) *clientv3.Client {
	t.Helper()
	config.Logger = zap.NewNop()
	client, err := clientv3.New(config)
	must(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return client
}

func open(t *testing.T, rawURL string) *etcdbackend.Backend {
	t.Helper()
	return etcdtest.Open(t, rawURL, locker.Config{})
}

// openFaulty opens a Backend behind a network that the test can disturb.
func openFaulty(t *testing.T, rawURL string) (*etcdbackend.Backend, *conformance.Network) {
	t.Helper()
	network := conformance.NewNetwork()
	t.Cleanup(func() { _ = network.Close() })
	return etcdtest.Open(t, rawURL, locker.Config{Dial: network.DialContext}), network
}

func request(key string) locker.Request { return requestFor(key, time.Minute) }

func requestFor(key string, ttl time.Duration) locker.Request {
	return locker.Request{Key: key, ID: uuid.NewString(), TTL: ttl}
}

func try(key string) locker.Request {
	req := request(key)
	req.NoWait = true
	return req
}

var acquire = servertest.Acquire

// acquireWatched acquires key and returns a channel that reports its loss.
func acquireWatched(t *testing.T, b locker.Locker, key string) (locker.Lease, <-chan locker.Reason) {
	t.Helper()
	lost := make(chan locker.Reason, 1)
	req := try(key)
	req.Lost = func(reason locker.Reason) { lost <- reason }
	return acquire(t, b, req), lost
}

func acquireMany(t *testing.T, b locker.Locker, n int) []locker.Lease {
	t.Helper()
	leases := make([]locker.Lease, n)
	concurrently(t, n, func(i int) (err error) {
		leases[i], err = b.Acquire(t.Context(), try(fmt.Sprint(i)))
		return err
	})
	return leases
}

func withdraw(t *testing.T, b locker.Locker, req locker.Request) {
	t.Helper()
	must(t, b.Release(t.Context(), locker.Lease{Key: req.Key, ID: req.ID}))
}

// cycle acquires and releases a key that must be free. That leaves an idle lease.
func cycle(t *testing.T, b locker.Locker, key string) {
	t.Helper()
	must(t, b.Release(t.Context(), acquire(t, b, try(key))))
}

// enqueue starts a waiter, which releases the lock once it has it, and returns when it is queued.
func enqueue(ctx context.Context, t *testing.T, b *etcdbackend.Backend, req locker.Request) <-chan error {
	t.Helper()
	waiters := func() int {
		h, err := b.Inspect(t.Context(), req.Key)
		must(t, err)
		return h.Waiters
	}
	before, done := waiters(), make(chan error, 1)
	go func() {
		lease, err := b.Acquire(ctx, req)
		if err == nil {
			err = b.Release(ctx, lease)
		}
		done <- err
	}()
	eventually(t, "the request is queued", func() bool { return waiters() > before })
	return done
}

// concurrently calls f with 0 to n-1 and reports its errors.
func concurrently(t *testing.T, n int, f func(i int) error) {
	t.Helper()
	errs := make([]error, n)
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { errs[i] = f(i) })
	}
	all.Wait()
	must(t, errors.Join(errs...))
}

var eventually = servertest.Eventually

func within(t *testing.T, d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}

func errOf[T any](_ T, err error) error { return err }

var must = servertest.Must

func wantIs(t *testing.T, err, target error) {
	t.Helper()
	if !errors.Is(err, target) {
		t.Errorf("got %v, want %v", err, target)
	}
}

// wantMessage checks that err is a *locker.Error that contains text and no password.
func wantMessage(t *testing.T, err error, text string) {
	t.Helper()
	_, ok := errors.AsType[*locker.Error](err)
	if !ok || !strings.Contains(err.Error(), text) || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("got %v, want a *locker.Error with %q and no password", err, text)
	}
	if errors.Is(err, locker.ErrHeld) || errors.Is(err, locker.ErrLost) {
		t.Errorf("%v matches ErrHeld or ErrLost", err)
	}
}

func wantUnavailable(t *testing.T, err error, text string) {
	t.Helper()
	wantMessage(t, err, text)
	wantIs(t, err, locker.ErrUnavailable)
}

func wantPermanent(t *testing.T, err error, text string) {
	t.Helper()
	wantMessage(t, err, text)
	if errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("%v matches ErrUnavailable", err)
	}
}

// openError returns the error of opening a URL, which must come within 10 s.
func openError(t *testing.T, rawURL string) error {
	t.Helper()
	ctx := within(t, 10*time.Second)
	l, err := locker.OpenLocker(ctx, rawURL, locker.Config{})
	must(t, ctx.Err())
	if err == nil {
		must(t, l.Close())
	}
	return err
}
