package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

// refused expects Open to fail quickly with these words.
func refused(t testing.TB, rawURL, words string) {
	t.Helper()
	began := time.Now()
	l, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
	if err == nil {
		_ = l.Close()
	}
	wantError(t, err, words)
	if took := time.Since(began); took > 8*time.Second {
		t.Errorf("the error took %v", took)
	}
}

func TestServerRefuses(t *testing.T) {
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{HBA: "local all all trust\nhost all postgres 127.0.0.1/32 trust\n" +
		"host all app 127.0.0.1/32 scram-sha-256\n"})
	withRole(t, server.URL, "PASSWORD 'rightsecret'")
	at := server.Addr + "/postgres?sslmode=disable"

	refused(t, "postgres://app:wrongsecret@"+at, "rejected the user or password")
	refused(t, "postgres://app@"+at, "password")
	refused(t, "postgres://nobody:secret@"+at, "rejected the user or password")
	refused(t, "postgres://postgres:secret@"+server.Addr+"/nothing?sslmode=disable", "check the URL's path")
	refused(t, "postgres://postgres:secret@"+server.Addr+"/postgres?sslmode=require", "TLS")

	app := open(t, "postgres://app:rightsecret@"+at)
	release(t, app, acquire(t, app, request("k")))

	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	_, err := locker.OpenLocker(t.Context(), server.URL, locker.Config{})
	if wantError(t, err, "cannot connect"); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("got %v, want ErrUnavailable", err)
	}
}

func TestServerIsNotPostgres(t *testing.T) {
	t.Parallel()
	for name, serve := range map[string]func(net.Conn){
		"silent":         func(net.Conn) { <-t.Context().Done() },
		"closes":         func(c net.Conn) {},
		"other protocol": func(c net.Conn) { _, _ = c.Write([]byte("-ERR unknown command\r\n")) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			refused(t, "postgres://postgres:secret@"+listen(t, serve)+"/postgres?sslmode=disable&connect_timeout=1", "cannot connect")
		})
	}
}

// fakeServer replies to each statement with the next of rows, and then with no row.
func fakeServer(rows ...[]string) func(net.Conn) {
	return func(c net.Conn) {
		b := pgproto3.NewBackend(c, c)
		if _, err := b.ReceiveStartupMessage(); err != nil {
			return
		}
		b.Send(&pgproto3.AuthenticationOk{})
		b.Send(&pgproto3.BackendKeyData{ProcessID: 4711, SecretKey: []byte{0, 0, 0, 1}})
		for {
			b.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			if b.Flush() != nil {
				return
			}
			if _, err := b.Receive(); err != nil {
				return
			}
			var row []string
			if len(rows) > 0 {
				row, rows = rows[0], rows[1:]
			}
			values := make([][]byte, len(row))
			for i, value := range row {
				values[i] = []byte(value)
			}
			if len(row) > 0 {
				b.Send(&pgproto3.DataRow{Values: values})
			}
			b.Send(&pgproto3.CommandComplete{CommandTag: []byte("SELECT 1")})
		}
	}
}

func TestServerIsTooOld(t *testing.T) {
	t.Parallel()
	for version, words := range map[string]string{
		"130023": "PostgreSQL 13 is not supported", "90624": "PostgreSQL 9", "": "14 or later",
		"150018": "ignores idle_session_timeout",
	} {
		addr := listen(t, fakeServer([]string{"4711", version, "f", "", "6400"}, []string{"0"}))
		refused(t, "postgres://postgres:secret@"+addr+"/postgres?sslmode=disable", words)
	}
}

// PgBouncer can deliver a stray first reply. The backend then connects again.
func TestStrayFirstReply(t *testing.T) {
	t.Parallel()
	var connections atomic.Int32
	addr := listen(t, func(c net.Conn) {
		if connections.Add(1) == 1 {
			fakeServer()(c)
		} else {
			fakeServer([]string{"4711", "130023", "f", "", "6400"})(c)
		}
	})
	refused(t, "postgres://postgres:secret@"+addr+"/postgres?sslmode=disable", "PostgreSQL 13")
}

func TestServerIsStandby(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	primary := start(t)
	l := open(t, primary.URL)
	standby := standbyOf(t, primary)
	refused(t, standby.URL, "standby")
	both := "postgres://postgres@" + standby.Addr + "," + primary.Addr + "/postgres?sslmode=disable"
	finds := open(t, both)
	lease := acquire(t, finds, request("k"))
	if _, err := l.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("a key locked through both addresses: %v, want ErrHeld at the primary", err)
	}
	release(t, finds, lease)
}

// In a switchover the former primary stays up, but read-only. Clients leave it for the next host.
func TestSwitchover(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for name, params := range map[string]string{"sequence": "", "transaction IDs": "&ddl=false"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			former, next := start(t), start(t)
			both := strings.Replace(former.URL, former.Addr, former.Addr+","+next.Addr, 1) + params
			holder, idle, operator, stranded := open(t, both), open(t, both), open(t, both), open(t, former.URL+params)
			lease, lost := revocable(t, holder, "held", long)
			cycle(t, idle, 0)
			cycle(t, stranded, 0)

			admin := direct(t, former.URL)
			exec(t, admin, "ALTER SYSTEM SET default_transaction_read_only = on")
			exec(t, admin, "SELECT pg_reload_conf()")
			// The server has signaled all sessions before it accepts another.
			eventually(t, "the server is read-only", func() bool {
				return column(t, direct(t, former.URL), "SHOW transaction_read_only")[0] == "on"
			})

			if _, err := holder.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
				t.Errorf("renewal on the former primary: got %v, want ErrLost", err)
			}
			wantDisconnected(t, lost)
			moved := acquire(t, idle, request("k"))
			wantHeld(t, open(t, next.URL+params), "k")
			if holding, err := operator.Inspect(t.Context(), "k"); err != nil || holding.Token != moved.Token {
				t.Errorf("Inspect = %+v, %v; want token %d from the new primary", holding, err, moved.Token)
			}
			for range 2 {
				_, err := stranded.Acquire(t.Context(), request("k"))
				if wantError(t, err, "read-only"); !errors.Is(err, locker.ErrUnavailable) || !errors.Is(err, locker.ErrRefused) {
					t.Errorf("with no other host: got %v, want ErrUnavailable and ErrRefused", err)
				}
			}
		})
	}
}

func standbyOf(t testing.TB, primary *servertest.Server) *servertest.Server {
	t.Helper()
	standby, err := servertest.StartStandby(t.Context(), primary)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := standby.Stop(); err != nil {
			t.Error(err)
		}
	})
	return standby
}

func TestConnectionsRunOut(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t, "-c", "max_connections=5", "-c", "superuser_reserved_connections=0", "-c", "max_wal_senders=0")
	l := open(t, server.URL)
	others := []interface{ Close(context.Context) error }{direct(t, server.URL), direct(t, server.URL), direct(t, server.URL)}
	lease := acquire(t, l, request("k"))
	refused(t, server.URL, "raise max_connections")
	_, err := l.Acquire(t.Context(), withTTL(request("other"), 2*long))
	wantError(t, err, "raise max_connections")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err = l.Acquire(ctx, request("k"))
	if !errors.Is(err, locker.ErrHeld) {
		wantError(t, err, "raise max_connections")
	}
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Errorf("extending a held lock: %v", err)
	}
	for _, other := range others {
		_ = other.Close(t.Context())
	}
	eventually(t, "connections are free again", func() bool {
		other, err := l.Acquire(t.Context(), withTTL(try("other"), 2*long))
		return err == nil && l.Release(t.Context(), other) == nil
	})
	release(t, l, lease)
}

func TestBadOptions(t *testing.T) {
	t.Parallel()
	config := settings(t, "postgres://postgres:secret@127.0.0.1:1/postgres")
	for words, opts := range map[string]pgbackend.Options{
		"use a short name": {Prefix: "a b"}, "more than 128 bytes": {Prefix: strings.Repeat("p", 129)},
		"-1 waiters": {Waiters: -1}, "1001 waiters": {Waiters: 1001},
		"waiters + 2": {Waiters: 4, MaxConns: 5}, "max_locks is -1": {MaxLocks: -1},
		"schema.name": {Sequence: "a.b.c"}, `".x"`: {Sequence: ".x"},
	} {
		_, err := pgbackend.New(t.Context(), config, opts)
		wantError(t, err, words)
	}
	_, err := pgbackend.New(t.Context(), nil, pgbackend.Options{})
	wantError(t, err, "pgx.ParseConfig")
}

// The proxy rejects settings in the startup message, as RDS Proxy is reported to.
func TestProxyRejectsStartupSettings(t *testing.T) {
	t.Parallel()
	server := start(t)
	proxy := listen(t, func(client net.Conn) {
		b := pgproto3.NewBackend(client, client)
		message, _ := b.ReceiveStartupMessage()
		startup, ok := message.(*pgproto3.StartupMessage)
		if !ok {
			return
		}
		for name := range startup.Parameters {
			if !slices.Contains([]string{"user", "database", "application_name", "client_encoding"}, name) {
				b.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "0A000", Message: "unsupported: " + name})
				_ = b.Flush()
				return
			}
		}
		upstream, err := net.Dial("tcp", server.Addr)
		if err != nil {
			return
		}
		defer upstream.Close()
		first, _ := startup.Encode(nil)
		go func() { _, _ = io.Copy(client, upstream) }()
		_, _ = io.Copy(upstream, io.MultiReader(bytes.NewReader(first), client))
	})
	rawURL := strings.Replace(server.URL, server.Addr, proxy, 1)
	handoff(t, open(t, rawURL), open(t, rawURL), "k")
}
