package etcdbackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

func TestEndpointsOfTwoClusters(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f, foreign := shared(t), private(t).server
	rawURL := f.server.URL + "," + foreign.Addr + "/" + f.prefix
	wantPermanent(t, openError(t, rawURL), "different etcd clusters")

	// The other cluster appears only after Open.
	var reachable atomic.Bool
	b := etcdtest.Open(t, rawURL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr == foreign.Addr && !reachable.Load() {
			return nil, errors.New("unreachable")
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	// With one endpoint, a slow join gets no second copy. After one, Release would have to revoke
	// the lease, and the other cluster makes that fail.
	b.SetEndpoints(f.server.Addr)
	kept, released := acquire(t, b, try("kept")), acquire(t, b, try("released"))
	b.SetEndpoints(f.server.Addr, foreign.Addr)
	reachable.Store(true)
	eventually(t, "a reply comes from the other cluster", func() bool {
		must(t, errOf(b.Extend(t.Context(), kept)))
		err := b.ExtendBatch(t.Context(), []locker.Lease{kept})[0].Err
		if err != nil {
			wantUnavailable(t, err, "another etcd cluster")
		}
		return err != nil
	})
	err := errOf(b.Acquire(t.Context(), try("new")))
	wantUnavailable(t, err, "another etcd cluster")
	wantIs(t, err, locker.ErrRefused)
	must(t, b.Release(t.Context(), released))
	acquire(t, f.open(), try("released"))

	must(t, foreign.Kill(t.Context()))
	eventually(t, "locks are granted again", func() bool { return errOf(b.Acquire(t.Context(), try("new"))) == nil })
	must(t, errOf(b.Extend(t.Context(), kept)))
}

// A cluster that is restored from a snapshot can have a new ID at the same address.
func TestReplacedClusterIsFollowed(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	old, replacement := private(t).server, private(t).server
	var replaced atomic.Bool
	b := etcdtest.Open(t, old.URL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if replaced.Load() {
			addr = replacement.Addr
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	lease := acquire(t, b, try("held"))
	must(t, old.Kill(t.Context()))
	replaced.Store(true)
	eventually(t, "locks are granted again", func() bool { return errOf(b.Acquire(t.Context(), try(rand.Text()))) == nil })
	wantIs(t, errOf(b.Extend(t.Context(), lease)), locker.ErrLost)
}

// A member that was wiped starts a cluster of its own, and stays behind the load balancer.
func TestStrayMemberBehindABalancerIsNotFollowed(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f, stray := shared(t), private(t).server
	acquire(t, f.open(), try("held"))
	var dials atomic.Int32
	first := make(chan net.Conn, 1)
	b := etcdtest.Open(t, f.url(), locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		n := dials.Add(1)
		if n%5 != 1 {
			addr = stray.Addr
		}
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if n == 1 {
			first <- conn
		}
		return conn, err
	}})
	must(t, servertest.Receive(t, first).Close())
	eventually(t, "the client has found both clusters twice, or has returned", func() bool {
		err := errOf(b.Acquire(within(t, time.Second), try("held")))
		if err == nil {
			t.Fatal("the stray member granted a held lock")
		}
		return dials.Load() >= 12 || errors.Is(err, locker.ErrHeld)
	})
}

// hurried is a context that always reports the same time left. A call that plans to use more than
// that waits until the parent ends, and a stall of the machine does not end it.
type hurried struct {
	context.Context
	left time.Duration
}

func (c hurried) Deadline() (time.Time, bool) { return time.Now().Add(c.left), true }

func TestSilentEndpointLeavesTimeToOpen(t *testing.T) {
	t.Parallel()
	const silent = "127.0.0.1:1" // never dialed
	f := shared(t)
	ctx := hurried{within(t, eventTimeout), 500 * time.Millisecond}
	l, err := locker.OpenLocker(ctx, f.server.URL+","+silent+"/"+f.prefix, locker.Config{
		Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr == silent {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			return new(net.Dialer).DialContext(ctx, network, addr)
		},
	})
	must(t, err)
	must(t, l.Close())

	// Half of the time is left for the rest of Open.
	var on atomic.Bool
	on.Store(true)
	client := f.client(intercept(&on, func(surveying context.Context, _ *pb.StatusRequest, send sender) error {
		if deadline, _ := surveying.Deadline(); time.Until(deadline) > ctx.left*6/10 {
			t.Errorf("an endpoint gets %v of %v to reply", time.Until(deadline), ctx.left)
		}
		return send(surveying)
	}))
	client.SetEndpoints(f.server.Addr, f.server.Addr)
	b, err := etcdbackend.New(ctx, client, etcdbackend.Options{Prefix: f.prefix})
	must(t, err)
	must(t, b.Close())
}

func TestLearnerAmongEndpoints(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster := servertest.EtcdMembers(t, 1)
	must(t, cluster.AddLearner(t.Context()))
	for range 10 {
		b := open(t, cluster.URL)
		exercise(t, b)
		must(t, b.Close())
	}
	wantPermanent(t, openError(t, cluster.Members[1].URL), "list the voting members")
}

// gRPC would ping a silent connection after 10 s, and close it after 13 s. A call ends after 10 s.
func TestSilentConnectionIsReplaced(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var dials, silent atomic.Int32
	b := etcdtest.Open(t, shared(t).url(), locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		n := dials.Add(1)
		return mutedConn{conn, func() bool { return n <= silent.Load() }}, err
	}})
	lease := acquire(t, b, try("k"))
	silent.Store(dials.Load())
	must(t, errOf(b.Extend(t.Context(), lease)))
	if n := dials.Load() - silent.Load(); n < 1 || n > 2 {
		t.Errorf("%d connections were opened, want the replacement and at most one probe", n)
	}
}

// mutedConn drops all traffic while muted reports true.
type mutedConn struct {
	net.Conn
	muted func() bool
}

func (c mutedConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.muted() {
			return n, err
		}
	}
}

func (c mutedConn) Write(p []byte) (int, error) {
	if c.muted() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
