//go:build linux

package command

import (
	"context"
	"crypto/rand"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

func TestWatchRenewal(t *testing.T) {
	for want, options := range map[string][]locker.Option{
		"yes":                  nil,
		"no: the lock expired": {locker.WithoutHeartbeat()},
		"not seen within 30s":  {locker.WithTTL(time.Hour)},
	} {
		faketime.Test(t, func(t *testing.T) {
			client, err := locker.New(membackend.New(), options...)
			servertest.Must(t, err)
			defer client.Close()
			_, err = client.Acquire(t.Context(), "k")
			servertest.Must(t, err)
			h, err := inspect(t.Context(), client.Locker(), "k")
			servertest.Must(t, err)
			if got, err := watchRenewal(t.Context(), client.Locker(), h, 30*time.Second); !strings.HasPrefix(got, want) {
				t.Errorf("got %q, %v; want %q", got, err, want)
			}
		})
	}
}

// skewedBackend adds an allowance for clock skew to the time that remains, up to the TTL.
type skewedBackend struct {
	*membackend.Backend
	allowance, ttl time.Duration
}

func (b skewedBackend) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	h, err := b.Backend.Inspect(ctx, key)
	if h.Remaining > 0 {
		h.Remaining = min(h.Remaining+b.allowance, b.ttl)
	}
	return h, err
}

func TestClockSkewIsNoRenewal(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := skewedBackend{Backend: membackend.New(), allowance: 2 * expirySlack, ttl: 20 * time.Second}
		defer b.Close()
		_, err := b.Acquire(t.Context(), locker.Request{Key: "k", ID: rand.Text(), TTL: b.ttl})
		servertest.Must(t, err)
		h, err := inspect(t.Context(), b, "k")
		servertest.Must(t, err)
		if got, err := watchRenewal(t.Context(), b, h, time.Minute); !strings.HasPrefix(got, "no: the lock expired") {
			t.Errorf("got %q, %v for a dead holder", got, err)
		}
	})
}

func TestWatchOnServers(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, scheme := range []string{"redis", "etcd"} {
		t.Run(scheme, func(t *testing.T) {
			t.Parallel()
			b := backend{t, scheme, backends[scheme](t), rand.Text()}
			holder := b.hold("--ttl", "8s")
			b.start("show", b.key).ends(0, "add --watch")
			b.start("show", b.key, "--watch", "20s").ends(0, "RENEWED  yes")
			signalTo(t, holder.Process.Pid, syscall.SIGKILL)
			b.start("show", b.key, "--watch", "20s").ends(0, "RENEWED  no: the lock expired")
		})
	}
}

func TestWatchUsage(t *testing.T) {
	t.Parallel()
	for _, args := range []string{"--watch 1s", "k --watch 0", "k --watch 1s --json", "k --watch 1s --permits 2"} {
		run(t, "/unused", strings.Fields("show "+args)...).ends(exitUsage, "--watch")
	}
}
