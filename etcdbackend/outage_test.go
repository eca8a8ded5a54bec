package etcdbackend_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func TestServerGone(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	f := private(t)
	b := f.open()
	lease := acquire(t, b, try("held"))
	waiting, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	canceled := enqueue(waiting, t, b, requestFor("held", time.Hour))
	expired := enqueue(t.Context(), t, b, requestFor("held", 2*time.Second))
	cycle(t, b, "k")
	must(t, f.server.Kill(t.Context()))
	defer time.AfterFunc(5*time.Second, giveUp).Stop() // before a request in flight reaches its own limit

	ctx := within(t, 20*time.Second)
	calls := []func() error{
		func() error { return errOf(b.Acquire(ctx, try("idle lease"))) },
		func() error { return errOf(b.Acquire(ctx, requestFor("new lease", time.Hour))) },
		func() error { return errOf(b.Acquire(within(t, 2*time.Second), request("deadline"))) },
		func() error { return errOf(b.Extend(ctx, lease)) },
		func() error { return errOf(b.Inspect(ctx, "k")) },
		func() error { return errOf(b.Review(ctx)) },
		func() error { return <-expired },
	}
	concurrently(t, len(calls), func(i int) error {
		wantUnavailable(t, calls[i](), "check hosts and ports")
		return ctx.Err() // the calls must give up by themselves
	})
	err := servertest.Receive(t, canceled)
	wantUnavailable(t, err, "check hosts and ports")
	wantIs(t, err, context.Canceled)
}

func TestWaitEndsDuringPartition(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	b, network := openFaulty(t, shared(t).url())
	acquire(t, b, try("k"))
	waiting, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	canceled := enqueue(waiting, t, b, requestFor("k", 2*time.Second))
	expired := enqueue(t.Context(), t, b, requestFor("k", 2*time.Second))
	time.Sleep(500 * time.Millisecond) // let the reply to the join arrive
	network.Hold()
	time.Sleep(4 * time.Second)
	giveUp()
	wantUnavailable(t, servertest.Receive(t, canceled), "no reply")
	network.Heal()
	wantUnavailable(t, servertest.Receive(t, expired), "lost its place")
}

// Every third request goes to a frozen member, whether it is the first copy or a later one.
func TestFrozenMemberIsBypassed(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	var requests atomic.Int32
	b := shared(t).dialTwice(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, _ sender) error {
		if requests.Add(1)%3 == 0 {
			return hang(ctx)
		}
		return rpctypes.ErrGRPCPermissionDenied // prompt however busy the machine is
	}))
	on.Store(true)
	concurrently(t, 100, func(i int) error {
		wantIs(t, errOf(b.Acquire(t.Context(), try(fmt.Sprint(i)))), rpctypes.ErrPermissionDenied)
		return nil
	})
}

func TestTransientErrorsAreRetried(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	failures := make(chan error, 1)
	b := shared(t).dial(intercept(&on, func(context.Context, *pb.TxnRequest, sender) error {
		on.Store(false)
		return <-failures
	}))
	for _, err := range []error{
		rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrGRPCNoLeader, rpctypes.ErrGRPCNotLeader,
		rpctypes.ErrGRPCLeaderChanged, rpctypes.ErrGRPCTimeout, rpctypes.ErrGRPCStopped,
		status.Error(codes.Unknown, "raft proposal dropped"),
	} {
		failures <- err
		on.Store(true)
		cycle(t, b, "k")
	}
}

// A full database grants no locks, but held locks can be renewed and released.
func TestFullDatabase(t *testing.T) {
	t.Parallel()
	f := private(t, "--quota-backend-bytes=1000000")
	b := f.open()
	lease := acquire(t, b, try("held"))
	cycle(t, b, "k")
	eventually(t, "the database is full", func() bool {
		return errOf(f.admin.Put(t.Context(), "big", strings.Repeat("x", 100_000))) != nil
	})
	wantOutage := func(err error) {
		t.Helper()
		wantIs(t, err, locker.ErrUnavailable)
		wantMessage(t, err, "alarm disarm")
	}
	wantOutage(openError(t, f.url()))
	for _, refused := range []bool{false, true} { // with an idle lease, then without
		err := errOf(b.Acquire(t.Context(), request("k")))
		if wantOutage(err); errors.Is(err, locker.ErrRefused) != refused {
			t.Errorf("%v: want ErrRefused = %t", err, refused)
		}
	}
	wantFinding(t, b, "storage", locker.SeverityWarning, "NOSPACE")
	must(t, errOf(b.Extend(t.Context(), lease)))
	must(t, b.Release(t.Context(), lease))
	f.wantClean(b)
}

// A frozen server has closed nothing, and needs no certificate.
func TestFrozenServerIsNotBlamedOnTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, secure := range map[string]bool{"plain": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := servertest.Etcd(t, servertest.EtcdOptions{Private: true, TLS: secure})
			rawURL := server.URL
			if secure {
				rawURL += "?skip_verify=true"
			}
			b := open(t, rawURL)
			must(t, server.Pause(t.Context()))
			defer func() { must(t, server.Resume(t.Context())) }()
			// The connection is given up after 5 s, and the next one 3 s later.
			for end := time.Now().Add(12 * time.Second); time.Now().Before(end); {
				err := errOf(b.Inspect(within(t, 2*time.Second), "k"))
				wantUnavailable(t, err, "no reply")
				if strings.Contains(err.Error(), "TLS") || strings.Contains(err.Error(), "server closed") {
					t.Errorf("the wrong cause: %v", err)
				}
			}
		})
	}
}
