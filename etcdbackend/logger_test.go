package etcdbackend_test

import (
	"bytes"
	"context"
	"log/slog"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
	"github.com/locker/locker/internal/test/servertest/quiettest"
)

// gRPC captures stderr at start-up, so this test inspects a child process.
func TestNothingOnStderr(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const child = "LOCKER_ETCDBACKEND_SILENT"
	if os.Getenv(child) != "" {
		provokeWarnings(t)
		return
	}
	shared(t) // skips if etcd is missing
	cmd := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestNothingOnStderr$")
	cmd.Env = append(os.Environ(), child+"=1")
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	if out, err := cmd.Output(); err != nil || stderr.Len() > 0 {
		t.Errorf("error: %v\nstdout: %s\nstderr: %s", err, out, &stderr)
	}
}

func provokeWarnings(t *testing.T) {
	f := shared(t) // no other test runs in this process
	b, network := openFaulty(t, f.url())
	network.Reset()
	acquire(t, b, try("k"))
	must(t, f.server.Pause(t.Context()))
	wantIs(t, errOf(b.Inspect(within(t, 200*time.Millisecond), "k")), context.DeadlineExceeded)
	must(t, f.server.Resume(t.Context()))
	done := enqueue(t.Context(), t, b, request("k"))
	must(t, f.server.Crash(t.Context()))
	must(t, b.Close())
	wantIs(t, servertest.Receive(t, done), locker.ErrClosed)
	refusing := refusingAddr(t)
	for _, rawURL := range []string{"etcd://" + refusing, "etcd://user:s3cret@" + refusing, "etcds://" + f.server.Addr} {
		wantMessage(t, openError(t, rawURL+"?dial_timeout=200ms"), "check host")
	}
}

func TestLoggerReceivesClientLog(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer
	cfg := locker.Config{Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	wantUnavailable(t, errOf(locker.OpenLocker(t.Context(), "etcd://"+refusingAddr(t), cfg)), "")
	if !strings.Contains(log.String(), `component="etcd client"`) {
		t.Errorf("log = %q", log.String())
	}
}

func TestRoutineErrorsAreNotLogged(t *testing.T) {
	t.Parallel()
	f := shared(t)
	network := conformance.NewNetwork()
	defer network.Close()
	var log quiettest.Log
	b := etcdtest.Open(t, f.url(), locker.Config{Dial: network.DialContext, Logger: log.Logger()})
	cycle(t, b, "k")

	lease := acquire(t, b, try("k"))
	must(t, errOf(f.admin.Revoke(t.Context(), clientv3.LeaseID(f.lastEntry("k").Lease))))
	wantIs(t, b.Release(t.Context(), lease), locker.ErrLost) // and revokes the lease again

	network.Hang()
	wantIs(t, errOf(b.Inspect(within(t, 50*time.Millisecond), "k")), context.DeadlineExceeded)
	network.Heal()
	network.Reset()
	cycle(t, b, "k")
	must(t, b.Close())
	log.WantEmpty(t)
}

// The application's own client has its own logger, so the request itself must not fail.
func TestIdleLeaseThatHasRunOutIsNotRevoked(t *testing.T) {
	t.Parallel()
	f := shared(t)
	var on atomic.Bool
	var revoked sync.Map
	b := f.dial(intercept(&on, func(ctx context.Context, req *pb.LeaseRevokeRequest, send sender) error {
		revoked.Store(req.ID, true)
		return send(ctx)
	}))
	on.Store(true)
	var leases []int64
	for range 2 { // the next Acquire finds the first lease, and Close the second
		lease := acquire(t, b, try("k"))
		leases = append(leases, f.lastEntry("k").Lease)
		must(t, b.Release(t.Context(), lease))
		f.clock.suspend(lease.TTL)
	}
	must(t, b.Close())
	for i, id := range leases {
		if _, ok := revoked.Load(id); ok {
			t.Errorf("lease %d was revoked after its TTL", i)
		}
	}
}
