package redisbackend_test

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// unsubscribed is a connection that drops SUBSCRIBE.
type unsubscribed struct{ net.Conn }

func (c unsubscribed) Write(p []byte) (int, error) {
	if isSubscribe(p) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// One server's messages suffice to wake waiters, and a release does not wake all of them.
func testRedlockWakeUps(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	l := redlock(t, group, "durable=true")
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err == nil && addr != group.Members[2].Addr {
			conn = unsubscribed{conn}
		}
		return conn, err
	}
	const waiters = 30
	held := acquire(t, l, request("k"))
	var all sync.WaitGroup
	for range waiters {
		next, err := locker.OpenLocker(t.Context(), group.URL+"?durable=true", locker.Config{Dial: dial})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = next.Close() })
		all.Go(func() {
			lease, err := next.Acquire(t.Context(), request("k"))
			if err == nil {
				err = next.Release(t.Context(), lease)
			}
			if err != nil {
				t.Error(err)
			}
		})
	}
	inspector, _ := locker.As[locker.Inspector](l)
	eventually(t, "all wait", func() bool { h, err := inspector.Inspect(t.Context(), "k"); return err == nil && h.Waiters == waiters })
	admin := direct(t, group.Members[2])
	if err := admin.ConfigResetStat(t.Context()).Err(); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	release(t, l, held)
	all.Wait()
	took := time.Since(began)
	var calls int
	_, stat, _ := strings.Cut(admin.Info(t.Context(), "commandstats").Val(), "cmdstat_evalsha:calls=")
	if _, err := fmt.Sscanf(stat, "%d", &calls); err != nil {
		t.Fatal(err)
	}
	t.Logf("%d turns took %v and %d requests to each server", waiters, took, calls)
	if took > waiters*100*time.Millisecond {
		t.Errorf("%d turns took %v: those who wait were not woken", waiters, took)
	}
	if calls > 8*waiters {
		t.Errorf("%d turns took %d requests to each server", waiters, calls)
	}
}
