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

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
)

// database is a server, as one role uses it.
type database struct {
	*servertest.Server
	admin *pgx.Conn
	role  string
}

func startDatabase(t *testing.T) database {
	t.Helper()
	return database{Server: servertest.Postgres(t, servertest.PostgresOptions{Private: true})}
}

// withRole creates a role.
func (d database) withRole(t *testing.T, role string) database {
	t.Helper()
	admin, err := pgx.Connect(t.Context(), d.URL)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = admin.Close(context.Background()) })
	d.admin = admin
	d.role = role
	d.exec(t, "CREATE ROLE "+role+" SUPERUSER LOGIN")
	return d
}

func (d database) alterRole(t *testing.T, option string) {
	t.Helper()
	d.exec(t, "ALTER ROLE "+d.role+" "+option)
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
	config.User = d.role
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
	servertest.Long(t)
	t.Parallel()
	former, current := startDatabase(t), startDatabase(t)
	for name, use := range uses {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			former, current := former.withRole(t, name), current.withRole(t, name)
			p, point := idlePool(t, former)
			want := func(when, server string) { // "" for an error
				t.Helper()
				time.Sleep(loginLifetime)
				if got, err := use(t.Context(), p); got != server {
					t.Fatalf("%s: got a session on %q (%v), want %q", when, got, err, server)
				}
			}
			point("")
			want("no server replies", "")

			point(current.Addr)
			current.alterRole(t, "NOLOGIN")
			want("the login is refused, as after a change of password", former.Addr)
			point("")
			want("no server replies after a spare was used", "")

			point(current.Addr)
			current.alterRole(t, "LOGIN")
			want("the login works", current.Addr)

			expireIdle(t, p)
			current.alterRole(t, "NOLOGIN")
			want("the current server refuses the login", current.Addr)
			expireIdle(t, p)
			p.takeSpare().Close()
			want("only a spare of the former server is left", "")
		})
	}
}

// The holder makes no call after its grant. Its role may not be able to identify servers.
func TestLocksOnASpareEndOnlyIfTheServerHasMoved(t *testing.T) {
	t.Parallel()
	first, second := startDatabase(t), startDatabase(t)
	for _, d := range []database{first, second} {
		d.withRole(t, "setup").exec(t, "REVOKE EXECUTE ON FUNCTION pg_postmaster_start_time FROM PUBLIC")
	}
	for role, c := range map[string]struct {
		privilege string
		want      error
	}{
		"stays":            {"SUPERUSER", nil},
		"moves":            {"SUPERUSER", errServerMoved},
		"restricted_stays": {"NOSUPERUSER", nil},
		"restricted_moves": {"NOSUPERUSER", errServerMoved},
	} {
		t.Run(role, func(t *testing.T) {
			t.Parallel()
			next := first.withRole(t, role)
			next.alterRole(t, c.privilege)
			p, point := idlePool(t, next)
			if c.want != nil {
				next = second.withRole(t, role)
			}
			point(next.Addr)
			next.alterRole(t, c.privilege+" NOLOGIN")
			held, err := reserveWithoutTokens(t.Context(), p)
			servertest.Must(t, err)
			held.Pin()

			next.alterRole(t, "LOGIN")
			servertest.Eventually(t, "the pool has logged in", func() bool {
				p.mu.Lock()
				defer p.mu.Unlock()
				return !p.usesRevived()
			})
			if err := held.Err(); !errors.Is(err, c.want) {
				t.Errorf("the lock's session ended with %v, want %v", err, c.want)
			}
		})
	}
}

// reserveWithoutTokens is like Reserve for a role that may not create the token sequence.
func reserveWithoutTokens(ctx context.Context, p *Pool) (*Reservation, error) {
	p.mu.Lock()
	s := p.vacant("hold")
	r := s.newReservation(lockNeed, s.dialed)
	p.mu.Unlock()
	return r, r.await(ctx)
}

func TestCallsOnASpareShareTheirLogins(t *testing.T) {
	t.Parallel()
	d := startDatabase(t).withRole(t, "app")
	p, _ := idlePool(t, d)
	var logins atomic.Int64
	p.cfg.Dialer.BeforeConnect = func(context.Context, *pgx.ConnConfig) error {
		logins.Add(1)
		return nil
	}
	d.alterRole(t, "NOLOGIN")
	start := time.Now()
	for range 50 {
		_, err := uses["lock"](t.Context(), p)
		servertest.Must(t, err)
	}
	allowed := 2 + int64(time.Since(start)/loginLifetime) // one revives the spare, and one is the first check
	if n := logins.Load(); n > allowed {
		t.Errorf("50 calls tried %d logins, want at most %d", n, allowed)
	}
}
