package pgbackend_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/servertest"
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
	dialer := &session.Dialer{Config: config, Sequence: sequence}

	for _, step := range []struct {
		silent, refusing string // hosts
		wantTried        string
		wantError        bool
	}{
		{refusing: "a", wantTried: "ab"},
		{silent: "a", wantTried: "ab"},
		{silent: "a", wantTried: "b"},
		{refusing: "ab", wantTried: "bab", wantError: true},
		{wantTried: "a"},
	} {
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
