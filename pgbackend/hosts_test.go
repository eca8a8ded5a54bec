package pgbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
)

func TestSessionsStartAtTheHostAfterASilentOne(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{})
	config, err := pgx.ParseConfig(strings.Replace(server.URL, server.Addr, "a:1,b:1", 1) + "&connect_timeout=3")
	servertest.Must(t, err)
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) { return []string{host}, nil }
	sequence, err := query.ParseSequence("public.tokens")
	servertest.Must(t, err)
	dialer := &session.Dialer{Config: config, Sequence: sequence, HostMemory: 2 * time.Second}

	for _, step := range []struct {
		after            time.Duration
		silent, refusing string // hosts
		wantTried        string
		wantError        bool
	}{
		{refusing: "a", wantTried: "ab"},
		{silent: "a", wantTried: "ab"},
		{silent: "a", wantTried: "b"},
		{refusing: "ab", wantTried: "bab", wantError: true},
		{wantTried: "a"},
		{silent: "a", wantTried: "ab"},
		{after: dialer.HostMemory / 4, wantTried: "b"},
		{after: dialer.HostMemory * 3 / 4, wantTried: "a"}, // the step before has not renewed the memory
	} {
		time.Sleep(step.after)
		var tried string
		config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
			host, _, _ := strings.Cut(addr, ":")
			tried += host
			switch {
			case strings.Contains(step.silent, host):
				<-ctx.Done()
				return nil, ctx.Err()
			case strings.Contains(step.refusing, host):
				return nil, errors.New("refused")
			}
			return new(net.Dialer).DialContext(ctx, network, server.Addr)
		}
		s, err := dialer.Dial(t.Context(), query.Timeout{Idle: time.Minute}, func(string) {})
		if err == nil {
			s.Close()
		}
		if tried != step.wantTried || (err != nil) != step.wantError {
			t.Fatalf("%+v: tried %q, and returned %v", step, tried, err)
		}
	}
}

// The client remembers no host, and the silent ones together take longer than a call waits by default.
func TestWaitGetsPastSilentHosts(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	const connectTimeout = 2 * time.Second
	hosts := "last:1"
	for i := range int(outage.Pause/connectTimeout) + 2 {
		hosts = fmt.Sprintf("host%d:1,%s", i, hosts)
	}
	var failedOver atomic.Bool
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if failedOver.Load() && addr != "last:1" {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return new(net.Dialer).DialContext(ctx, network, server.Addr)
	}
	rawURL := strings.Replace(server.URL, server.Addr, hosts, 1) + fmt.Sprint("&connect_timeout=", connectTimeout.Seconds())
	client, err := locker.New(openConfig(t, rawURL, locker.Config{Dial: dial}))
	servertest.Must(t, err)
	defer client.Close()

	failedOver.Store(true)
	servertest.Must(t, server.Restart(t.Context()))
	lock, err := client.Acquire(t.Context(), "k", locker.WithWait(time.Minute))
	servertest.Must(t, err)
	servertest.Must(t, lock.Release(t.Context()))
}
