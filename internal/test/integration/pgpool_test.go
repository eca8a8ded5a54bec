package integration

import (
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// mockPgpool forwards connections to a server, and replies as Pgpool-II 4.3 does while that is down.
type mockPgpool struct {
	url      string
	refusal  atomic.Pointer[string] // the reply to a login; nil while the server is up
	restarts atomic.Int32
	refused  atomic.Int32 // logins
}

func startMockPgpool(t *testing.T, server *servertest.Server, scheme string) *mockPgpool {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	servertest.Must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	p := &mockPgpool{url: scheme + "://postgres@" + listener.Addr().String() + "/postgres?sslmode=disable"}
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(client, server.Addr)
		}
	}()
	return p
}

func (p *mockPgpool) serve(client net.Conn, addr string) {
	defer client.Close()
	fatal := func(message string) {
		reply, _ := (&pgproto3.ErrorResponse{Severity: "FATAL", Code: "XX000", Message: message}).Encode(nil)
		_, _ = client.Write(reply)
	}
	restarts := p.restarts.Load()
	request := make([]byte, 1<<16)
	if refusal := p.refusal.Load(); refusal != nil {
		_, _ = client.Read(request)
		fatal(*refusal)
		p.refused.Add(1)
		return
	}
	server, err := net.Dial("tcp", addr)
	if err != nil {
		return
	}
	defer server.Close()
	go func() {
		_, _ = io.Copy(client, server)
		_ = client.Close()
	}()
	for {
		n, err := client.Read(request)
		if err != nil {
			return
		}
		if p.restarts.Load() != restarts {
			fatal("unable to read data from DB node 0")
			return
		}
		_, _ = server.Write(request[:n])
	}
}

// stop fails the open sessions at their next use, and refuses logins with the given message.
func (p *mockPgpool) stop(refusal string) {
	p.refusal.Store(&refusal)
	p.restarts.Add(1)
}

// resume accepts logins again once several have failed, and returns the result of the call that tried.
func (p *mockPgpool) resume(t *testing.T, result <-chan error) error {
	t.Helper()
	servertest.Eventually(t, "several logins have failed", func() bool { return p.refused.Load() >= 4 || len(result) > 0 })
	p.refusal.Store(nil)
	return servertest.Receive(t, result)
}

func (p *mockPgpool) open(t *testing.T, opts ...locker.Option) (*locker.Client, error) {
	client, err := locker.Open(t.Context(), p.url, opts...)
	if err == nil {
		t.Cleanup(func() { _ = client.Close() })
	}
	return client, err
}

func TestRestartBehindPgpool(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	for _, scheme := range []string{"postgres", "postgres+table"} {
		for name, call := range map[string]func(*testing.T, *mockPgpool, *locker.Client) error{
			"WithWait": func(t *testing.T, _ *mockPgpool, c *locker.Client) error {
				return c.Do(t.Context(), t.Name(), noWork, locker.WithWait(time.Minute))
			},
			"Lead": func(t *testing.T, _ *mockPgpool, c *locker.Client) error {
				return c.Lead(t.Context(), t.Name(), noWork)
			},
			"WithConnectWait": func(t *testing.T, p *mockPgpool, _ *locker.Client) error {
				_, err := p.open(t, locker.WithConnectWait(time.Minute))
				return err
			},
		} {
			t.Run(scheme+"/"+name, func(t *testing.T) {
				t.Parallel()
				p := startMockPgpool(t, server, scheme)
				client, err := p.open(t)
				servertest.Must(t, err)
				p.stop("failed to create a backend 0 connection")
				servertest.Must(t, p.resume(t, background(func() error { return call(t, p, client) })))
			})
		}
		t.Run(scheme+"/internal error", func(t *testing.T) {
			p := startMockPgpool(t, server, scheme)
			p.stop("cache lookup failed for database 5")
			if _, err := p.open(t); err == nil || errors.Is(err, locker.ErrUnavailable) {
				t.Errorf("Open = %v, want an error that is not an outage", err)
			}
		})
	}
	t.Run("job", func(t *testing.T) {
		t.Parallel()
		p := startMockPgpool(t, server, "postgres+table")
		client, err := p.open(t)
		servertest.Must(t, err)
		j := job.Job{Key: "job", Period: "1", Work: func(context.Context, *job.Run) error {
			p.stop("a message that no release knows")
			return nil
		}}
		servertest.Must(t, p.resume(t, background(func() error { return j.Do(t.Context(), client) })))
		if err := j.Do(t.Context(), client); !errors.Is(err, job.ErrSucceeded) {
			t.Errorf("the second call returned %v, want ErrSucceeded", err)
		}
	})
}
