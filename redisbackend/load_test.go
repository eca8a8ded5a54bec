package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/transport"
)

func wantRefusal(t *testing.T, err error) {
	t.Helper()
	if !errors.Is(err, locker.ErrRefused) || !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrRefused and ErrUnavailable", err)
	}
}

// Refused requests leave nothing on a full server, even if the caller withdraws them.
func TestFullServerStaysAsItIs(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	for name, l := range map[string]locker.Locker{"one": open(t, group.Members[0].URL), "redlock": redlock(t, group, "")} {
		if r, ok := l.(locker.Refuser); !ok || !r.RefusesFor(l) {
			t.Errorf("%s: a Client would withdraw refused requests", name)
		}
		admin := direct(t, group.Members[0])
		for _, server := range group.Members {
			do(t, server, "config", "set", "maxmemory", "1")
		}
		before := admin.DBSize(t.Context()).Val()
		transport.Each(make([]int, 200), func(i, _ int) {
			req := request(fmt.Sprint(i))
			req.NoWait = i%2 == 0
			_, err := l.Acquire(t.Context(), req)
			wantRefusal(t, err)
			if err := l.Release(t.Context(), cleanUp(req)); err != nil {
				t.Errorf("%s: withdrawal: %v", name, err)
			}
		})
		if added := admin.DBSize(t.Context()).Val() - before; added != 0 {
			t.Errorf("%s: refused requests added %d keys", name, added)
		}
		for _, server := range group.Members {
			do(t, server, "config", "set", "maxmemory", "0")
		}
	}
}

// A Redlock goes on with one full server, and its releases add nothing there.
func TestFullMinorityStaysAsItIs(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	l, admin := redlock(t, group, ""), direct(t, group.Members[0])
	do(t, group.Members[0], "config", "set", "maxmemory", "1")
	before := admin.DBSize(t.Context()).Val()
	for i := range 50 {
		release(t, l, acquire(t, l, try(fmt.Sprint(i))))
	}
	if added := admin.DBSize(t.Context()).Val() - before; added != 0 {
		t.Errorf("releases added %d keys to the full server", added)
	}
}

// A withdrawal must not claim success if the request may still arrive and be granted.
func TestFullServerCannotRecordAWithdrawal(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, link, useSecond := twoLinks(t, server)
	link.Hold()
	req := try("k")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := b.Acquire(ctx, req); err == nil || errors.Is(err, locker.ErrRefused) {
		t.Fatalf("Acquire with its request in flight: %v", err)
	}
	useSecond()
	do(t, server, "config", "set", "maxmemory", "1")
	if err := b.Release(t.Context(), cleanUp(req)); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("withdrawal on the full server: %v, want ErrUnavailable", err)
	}
	do(t, server, "config", "set", "maxmemory", "0")
	release(t, b, cleanUp(req))
}

func TestFailedDiskRefuses(t *testing.T) {
	t.Parallel()
	server := start(t, "--appendonly", "no", "--save", "3600 1")
	l, admin := open(t, server.URL), direct(t, server)
	dir := admin.ConfigGet(t.Context(), "dir").Val()["dir"]
	if err := os.Mkdir(filepath.Join(dir, "dump.rdb"), 0o700); err != nil { // the snapshot cannot replace it
		t.Fatal(err)
	}
	do(t, server, "bgsave")
	eventually(t, "the snapshot has failed", func() bool {
		return strings.Contains(admin.Info(t.Context(), "persistence").Val(), "rdb_last_bgsave_status:err")
	})
	_, err := l.Acquire(t.Context(), try("k"))
	wantRefusal(t, err)
	do(t, server, "config", "set", "save", "")
}

// A request that never got a connection needs no withdrawal. One that has queued does.
func TestRefusedMeansNothingIsLeft(t *testing.T) {
	t.Parallel()
	server := start(t)
	l := open(t, server.URL)
	acquire(t, l, try("k"))
	ctx, cancel := context.WithCancel(t.Context())
	waiting := wait(ctx, t, l, request("k"), 1)
	cancel()
	if err := (<-waiting).err; errors.Is(err, locker.ErrRefused) {
		t.Errorf("a request in the queue: %v matches ErrRefused", err)
	}
	if _, err := l.Acquire(ctx, request("k")); !errors.Is(err, locker.ErrRefused) || !errors.Is(err, context.Canceled) {
		t.Errorf("a request that was canceled before: %v", err)
	}
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, err := l.Acquire(t.Context(), try("other"))
	wantRefusal(t, err)
}

func TestExtendBatch(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, admin := open(t, server.URL), direct(t, server)
	leases := make([]locker.Lease, 200)
	for i := range leases {
		leases[i] = acquire(t, b, try(fmt.Sprint(i)))
	}
	release(t, b, leases[1])
	admin.Set(t.Context(), "locker:{2}", "something else", 0)
	leases[3].TTL = 0
	b.ExtendBatch(t.Context(), leases[:1]) // caches the script
	admin.ConfigResetStat(t.Context())
	for i, got := range b.ExtendBatch(t.Context(), leases) {
		want := map[int]string{1: "lost", 2: "does not hold a lock", 3: "TTL"}[i]
		switch {
		case want == "" && (got.Err != nil || got.Lease.ID != leases[i].ID || !got.Lease.Start.After(leases[i].Start)),
			want != "" && (got.Err == nil || !strings.Contains(got.Err.Error(), want)):
			t.Errorf("lease %d: got %+v, want the error %q", i, got, want)
		}
	}
	if stats := transport.Info(admin.Info(t.Context(), "commandstats").Val()).Field("cmdstat_evalsha"); !strings.HasPrefix(stats, "calls=4,") {
		t.Errorf("EVALSHA has %s, want 4 calls", stats)
	}
	if own, embedding := b.BatchLimit(b), b.BatchLimit(struct{ locker.Locker }{b}); own == 0 || embedding != 0 {
		t.Errorf("BatchLimit is %d, and %d for a type that embeds the Backend", own, embedding)
	}
}
