package etcdbackend_test

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/servertest"
)

// waits has a request wait in the background, and returns once it stands in the queue.
func waits(t *testing.T, b *etcdbackend.Backend, req locker.Request) <-chan error {
	t.Helper()
	ended := make(chan error, 1)
	go func() {
		lease, err := b.Acquire(t.Context(), req)
		if err == nil {
			err = b.Release(t.Context(), lease)
		}
		ended <- err
	}()
	for holding := (locker.Holding{}); holding.Waiters == 0; {
		var err error
		if holding, err = b.Inspect(t.Context(), req.Key); err != nil {
			t.Fatal(err)
		}
		if len(ended) > 0 {
			t.Fatalf("the wait has ended: %v", <-ended)
		}
	}
	return ended
}

// TestServerGone: calls whose ctx has no deadline end all the same, and say why.
func TestServerGone(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	b := open(t, server.URL)
	req := held(t, b)
	req.TTL = 2 * time.Second
	waited := waits(t, b, req)
	works(t, b) // leaves a lease for the next lock
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	calls := map[string]func() error{
		"acquire": func() error { _, err := b.Acquire(t.Context(), try("k")); return err },
		"inspect": func() error { _, err := b.Inspect(t.Context(), "k"); return err },
		"wait":    func() error { return <-waited },
	}
	var all sync.WaitGroup
	for name, call := range calls {
		all.Go(func() {
			err := call()
			if err == nil {
				t.Errorf("%s: a server that is gone has answered", name)
				return
			}
			tells(t, err, "no server can be reached: check hosts and ports")
			if took := time.Since(began); took > 20*time.Second {
				t.Errorf("%s ended after %v", name, took)
			}
		})
	}
	all.Wait()
}

// TestShortOutage: a server that is back in time is waited for, also by those who have no lease yet, and by a user whose login the
// server has forgotten meanwhile.
func TestShortOutage(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	enableUsers(t, direct(t, server.URL))
	b := open(t, "etcd://root:s3cret@"+server.Addr)
	lease, err := b.Acquire(t.Context(), request("k"))
	if err != nil {
		t.Fatal(err)
	}
	waited := waits(t, b, request("k"))
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	works(t, b)
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
	if err := <-waited; err != nil {
		t.Error(err)
	}
}

// enableUsers makes a server want a user; there is only root.
func enableUsers(t *testing.T, admin *clientv3.Client) {
	t.Helper()
	_, err := admin.UserAdd(t.Context(), "root", "s3cret")
	if err == nil {
		_, err = admin.UserGrantRole(t.Context(), "root", "root")
	}
	if err == nil {
		_, err = admin.AuthEnable(t.Context())
	}
	if err != nil {
		t.Fatal(err)
	}
}

// TestLoginIsBounded: the client library asks for a password's worth before there is any call that could have a ctx.
func TestLoginIsBounded(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0") // accepts, and never answers
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = silent.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	began := time.Now()
	_, err = locker.OpenLocker(ctx, "etcd://user:s3cret@"+silent.Addr().String()+"?dial_timeout=1m", locker.Config{})
	if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) > 10*time.Second {
		t.Errorf("after %v: %v, want DeadlineExceeded after 100 ms", time.Since(began), err)
	}
}

// failing is a stream that ends with what is sent during an outage.
type failing struct {
	grpc.ClientStream
	outage *atomic.Bool
	end    context.CancelFunc
}

func (s failing) SendMsg(m any) error {
	if s.outage.Load() {
		s.end()
		return io.EOF
	}
	return s.ClientStream.SendMsg(m)
}

// TestMissedKeepalives: two keepalives of a waiter have failed. The next one does not wait for its usual time, when the lease would be over.
func TestMissedKeepalives(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	admin := direct(t, server.URL)
	holder := open(t, server.URL)
	if _, err := holder.Acquire(t.Context(), request("k")); err != nil {
		t.Fatal(err)
	}
	var outage atomic.Bool
	b := newOn(t, server, nil, grpc.WithChainStreamInterceptor(
		func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			if desc.StreamName != "LeaseKeepAlive" {
				return open(ctx, desc, cc, method, opts...)
			}
			if outage.Load() {
				return nil, status.Error(codes.Unavailable, "it is out of reach")
			}
			ctx, cancel := context.WithCancel(ctx)
			stream, err := open(ctx, desc, cc, method, opts...)
			return failing{stream, &outage, cancel}, err
		}))
	req := request("k")
	req.TTL = 9 * time.Second
	waits(t, b, req)
	time.Sleep(2500 * time.Millisecond)
	outage.Store(true) // when the first is due, after three seconds, and the second after six
	time.Sleep(3800 * time.Millisecond)
	outage.Store(false)
	time.Sleep(time.Second)
	all, err := admin.Leases(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for _, l := range all.Leases {
		left, err := admin.TimeToLive(t.Context(), l.ID)
		if err != nil {
			t.Fatal(err)
		}
		if left.GrantedTTL == 9 && left.TTL < 6 {
			t.Errorf("of a TTL of 9 s %d s are left, a second after the outage", left.TTL)
		}
	}
}
