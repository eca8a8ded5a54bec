package pool

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
)

// database is a server with the role app.
type database struct {
	*servertest.Server
	admin *pgx.Conn
}

func startDatabase(t *testing.T) database {
	t.Helper()
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	admin, err := pgx.Connect(t.Context(), server.URL)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = admin.Close(context.Background()) })
	d := database{server, admin}
	d.exec(t, "CREATE ROLE app SUPERUSER LOGIN")
	return d
}

func (d database) exec(t *testing.T, sql string) {
	t.Helper()
	_, err := d.admin.Exec(t.Context(), sql)
	servertest.Must(t, err)
}

// idlePool returns a Pool that has only spares, on d. Point moves the name of its server, and ""
// refuses connections.
func idlePool(t *testing.T, d database) (p *Pool, point func(addr string)) {
	t.Helper()
	var target atomic.Pointer[string]
	point = func(addr string) { target.Store(&addr) }
	point(d.Addr)
	config := d.admin.Config()
	config.User = "app"
	config.DialFunc = func(ctx context.Context, network, _ string) (net.Conn, error) {
		if addr := *target.Load(); addr != "" {
			return new(net.Dialer).DialContext(ctx, network, addr)
		}
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
	p = newPool(t, config)
	_, err := p.Query(t.Context(), query.PID)
	servertest.Must(t, err)
	_, err = p.Exec(t.Context(), query.PID)
	servertest.Must(t, err)
	expireIdle(t, p)
	return p, point
}

const selectAddr = "SELECT '127.0.0.1:' || current_setting('port')"

var lockNeed = Need{TTL: time.Minute}

// uses are the ways to get a session. Each returns the address of that session's server.
var uses = map[string]func(context.Context, *Pool) (string, error){
	"lock": func(ctx context.Context, p *Pool) (addr string, _ error) {
		r, err := p.Reserve(ctx, lockNeed, nil)
		if err != nil {
			return "", err
		}
		defer r.Free()
		err = r.Send(selectAddr).Scan(ctx, &addr)
		return addr, err
	},
	"waiter": func(ctx context.Context, p *Pool) (addr string, _ error) {
		r, _, err := p.ReserveWaiter(ctx, lockNeed)
		if err != nil {
			return "", err
		}
		defer r.Free()
		err = r.Send(selectAddr).Scan(ctx, &addr)
		return addr, err
	},
	"record": func(ctx context.Context, p *Pool) (string, error) {
		rows, err := p.Exec(ctx, selectAddr)
		if err != nil {
			return "", err
		}
		return rows[0][0], nil
	},
	"control": func(ctx context.Context, p *Pool) (string, error) {
		rows, err := p.Query(ctx, selectAddr)
		if err != nil {
			return "", err
		}
		return rows[0][0], nil
	},
}

func TestIdlePoolDoesNotReturnToAFormerServer(t *testing.T) {
	t.Parallel()
	former, current := startDatabase(t), startDatabase(t)
	for name, use := range uses {
		t.Run(name, func(t *testing.T) {
			p, point := idlePool(t, former)
			want := func(when, server string) { // "" for an error
				t.Helper()
				if got, err := use(t.Context(), p); got != server {
					t.Fatalf("%s: got a session on %q (%v), want %q", when, got, err, server)
				}
			}
			point("")
			want("no server replies", "")

			point(current.Addr)
			current.exec(t, "ALTER ROLE app NOLOGIN")
			want("the login is refused, as after a change of password", former.Addr)
			point("")
			want("no server replies after a spare was used", "")

			point(current.Addr)
			current.exec(t, "ALTER ROLE app LOGIN")
			want("the login works", current.Addr)

			expireIdle(t, p)
			current.exec(t, "ALTER ROLE app NOLOGIN")
			want("the current server refuses the login", current.Addr)
			expireIdle(t, p)
			p.takeSpare().Close()
			want("only a spare of the former server is left", "")
			current.exec(t, "ALTER ROLE app LOGIN")
		})
	}
}

func TestLocksOnASpareEndOnlyIfTheServerHasMoved(t *testing.T) {
	t.Parallel()
	first, second := startDatabase(t), startDatabase(t)
	for next, want := range map[database]error{first: nil, second: errServerMoved} {
		p, point := idlePool(t, first)
		point(next.Addr)
		next.exec(t, "ALTER ROLE app NOLOGIN")
		held, err := p.Reserve(t.Context(), lockNeed, nil)
		servertest.Must(t, err)
		held.Pin()

		next.exec(t, "ALTER ROLE app LOGIN")
		_, err = uses["lock"](t.Context(), p)
		servertest.Must(t, err)
		if err := held.Err(); !errors.Is(err, want) {
			t.Errorf("the lock's session ended with %v, want %v", err, want)
		}
	}
}
