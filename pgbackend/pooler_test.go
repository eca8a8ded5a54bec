package pgbackend_test

import (
	"context"
	"errors"
	"flag"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

func TestPoolerModeIsRefused(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	for _, mode := range []string{"transaction", "statement"} {
		for _, size := range []string{"1", "5"} {
			t.Run(mode+size, func(t *testing.T) {
				pooler := servertest.PgBouncer(t, server, mode, "default_pool_size = "+size, "server_round_robin = 1")
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				_, err := locker.OpenLocker(ctx, pooler.URL, locker.Config{})
				wantError(t, err, "set pool_mode=session")
				wantError(t, err, "LockTx works")
				wantError(t, err, "postgres+table://")
				if left := column(t, direct(t, server.URL), "SELECT objid::text FROM pg_locks WHERE locktype = 'advisory'"); len(left) > 0 {
					t.Errorf("there are locks left: %q", left)
				}
				if mode == "statement" {
					return
				}
				conn := direct(t, pooler.URL+"&default_query_exec_mode=simple_protocol")
				if err := pgbackend.LockTx(t.Context(), begin(t, conn), "k"); err != nil {
					t.Errorf("LockTx behind a pooler: %v", err)
				}
			})
		}
	}
}

// The mocks reply as Pgpool-II does when it sends a statement of the probe to a standby.
func TestLoadBalancingIsNamed(t *testing.T) {
	t.Parallel()
	for statement, onStandby := range map[string]string{
		"locker_probe; SELECT pg_backend_pid()": "locker_probe; SELECT 1",
		"SELECT pg_notify(":                     "DO $$BEGIN RAISE read_only_sql_transaction; END$$; SELECT pg_notify(",
	} {
		balanced := dialTapped(func(_ *tapped, p []byte) ([]byte, error) {
			p = rewritten(p, "SELECT pg_backend_pid(),", "SELECT 1,") // a pooler has its own process IDs
			return rewritten(p, statement, onStandby), nil
		})
		_, err := locker.OpenLocker(t.Context(), shared(t), locker.Config{Dial: balanced})
		wantError(t, err, "pool_mode=session in PgBouncer")
		wantError(t, err, "load_balance_mode=off in Pgpool-II")
	}
}

var poolerOpens = flag.Int("pooler.opens", 40, "attempts per traffic pattern in TestBusyTransactionPooler")

// Open refuses a transaction pooler under any traffic, without disturbing that traffic.
func TestBusyTransactionPooler(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	for _, pattern := range []struct {
		name, config string
		clients      int
		pause        time.Duration
	}{
		{"light", "", 3, 16 * time.Millisecond},
		{"saturated", "default_pool_size = 8", 10, time.Millisecond},
		{"round robin", "server_round_robin = 1", 3, 4 * time.Millisecond},
	} {
		t.Run(pattern.name, func(t *testing.T) {
			pooler := servertest.PgBouncer(t, server, "transaction", pattern.config)
			var done atomic.Bool
			var traffic, opens sync.WaitGroup
			for range pattern.clients {
				conn := direct(t, pooler.URL+"&default_query_exec_mode=simple_protocol")
				traffic.Go(func() {
					for ; !done.Load(); time.Sleep(rand.N(pattern.pause)) {
						got := column(t, conn, "SELECT concat_ws(' ', current_setting('synchronous_commit'), "+
							"current_setting('lock_timeout'), current_setting('idle_session_timeout')) FROM pg_sleep(0.005)")
						if got[0] != "on 0 0" {
							t.Errorf("the application's settings changed to %q", got)
							return
						}
					}
				})
			}
			for range 4 {
				opens.Go(func() {
					for range *poolerOpens / 4 {
						refused(t, pooler.URL, "moves statements")
					}
				})
			}
			opens.Wait()
			done.Store(true)
			traffic.Wait()
		})
	}
}

// The probe does not depend on luck: it refuses the pooler even if the process IDs look right.
func TestProbeWithMatchingPIDs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	pooler := servertest.PgBouncer(t, start(t), "transaction")
	_, err := locker.OpenLocker(t.Context(), pooler.URL, locker.Config{
		Dial: dialTapped(func(c *tapped, p []byte) ([]byte, error) {
			return rewritten(p, "pg_backend_pid()", strconv.Itoa(c.LocalAddr().(*net.TCPAddr).Port)), nil
		}),
	})
	wantError(t, err, "moves statements")
}

// The pooler changes to transaction mode after Open, and two clients land on one server session.
func TestNoGrantOnForeignSession(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	good := servertest.PgBouncer(t, server, "session")
	bad := servertest.PgBouncer(t, server, "transaction", "default_pool_size = 1")
	var target atomic.Pointer[servertest.Server]
	target.Store(good)
	cfg := locker.Config{Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, target.Load().Addr)
	}}
	former, owner, newcomer := openConfig(t, good.URL, cfg), openConfig(t, good.URL, cfg), openConfig(t, good.URL, cfg)
	target.Store(bad)
	cycle(t, former, 0)
	lease := acquire(t, owner, request("k"))
	for _, l := range []locker.Locker{former, newcomer} {
		_, err := l.Acquire(t.Context(), try("k"))
		wantError(t, err, "pool_mode=session")
		_ = l.Close()
	}
	wantHeld(t, open(t, server.URL), "k")
	release(t, owner, lease)
}

func TestSessionPooler(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	for _, c := range []struct{ name, line string }{
		{"default", ""},
		{"drops parameters", "ignore_startup_parameters = idle_session_timeout,idle_in_transaction_session_timeout,statement_timeout,lock_timeout," +
			"default_transaction_isolation,plan_cache_mode,synchronous_commit"},
		{"no reset query", "server_reset_query ="},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			pooler := servertest.PgBouncer(t, server, "session", c.line)
			more := "&prefix=" + pooler.Addr + ":"
			l, next, observer := open(t, pooler.URL+more), open(t, pooler.URL+more), open(t, server.URL+more)
			const ttl, renewedTTL = time.Second, 2 * time.Second

			// This lock is renewed while the other checks run.
			client, err := locker.New(l, locker.WithTTL(renewedTTL))
			if err != nil {
				t.Fatal(err)
			}
			defer client.Close()
			lock := hold(t, client, "renewed")
			outlived := time.After(renewedTTL * 5 / 4)
			if _, err := observer.Acquire(t.Context(), try("renewed")); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("acquire of a lock that is held behind a pooler: %v, want ErrHeld", err)
			}
			waiting := waitAtServer(t, next, request("renewed"))
			// The pooler must not keep the locks of a closed client.
			gone := open(t, pooler.URL+more)
			acquire(t, gone, withTTL(try("k"), ttl))
			closed := time.Now()
			if err := gone.Close(); err != nil {
				t.Fatal(err)
			}
			for range 3 {
				heir := open(t, pooler.URL+more)
				release(t, heir, acquire(t, heir, withTTL(try("another"), long)))
			}
			if free := awaitFree(t, observer); free.Sub(closed) > timeout { // an heir would keep it for long
				t.Errorf("a lock was free %v after its client was closed", free.Sub(closed))
			}
			// The server enforces the TTL.
			lease, lost := revocable(t, l, "k", ttl)
			at := awaitFree(t, observer)
			if early := early(lease, at); early > 0 || early < -time.Second {
				t.Errorf("a lock with a TTL of %v was free %v too early", ttl, early)
			}
			select {
			case reason := <-lost:
				if reason != locker.ReasonDisconnected {
					t.Errorf("lost with reason %v", reason)
				}
			default:
			}
			<-outlived
			if err := lock.Release(t.Context()); err != nil {
				t.Errorf("release of the renewed lock: %v", err)
			}
			release(t, next, granted(t, waiting))
			// The end of the session is reported through the pooler.
			lease, lost = revocable(t, l, "evicted", long)
			session, ok, err := observer.InspectSession(t.Context(), "evicted")
			if err != nil || !ok {
				t.Fatalf("inspect: %v, %v", ok, err)
			}
			column(t, direct(t, server.URL), "SELECT pg_terminate_backend($1)::text", session.PID)
			wantDisconnected(t, lost)
			if err := l.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
				t.Errorf("release after the end of the session: %v, want ErrLost", err)
			}
		})
	}
}

// PgBouncer before 1.21 hands a server connection to the next client after the first reply. If this
// process exited with more statements in flight, that client would get their replies.
func TestNoPipeliningBehindPooler(t *testing.T) {
	t.Parallel()
	server := start(t)
	var slow atomic.Bool
	var most atomic.Int64
	l := tap(t, servertest.PgBouncer(t, server, "session").URL, func(c *tapped, p []byte) ([]byte, error) {
		if slow.Load() {
			time.Sleep(5 * time.Millisecond) // let statements queue up
			most.Store(max(most.Load(), int64(strings.Count(string(p), "\x00Q\x00")+1)))
		}
		return p, nil
	})
	cycle(t, l, 0)
	slow.Store(true)
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() {
			lease, err := l.Acquire(t.Context(), request(strconv.Itoa(i)))
			if err == nil {
				_, err = l.Extend(t.Context(), lease)
			}
			if err = errors.Join(err, l.Release(t.Context(), lease)); err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if most.Load() != 1 {
		t.Errorf("%d statements were written at once", most.Load())
	}
}

// Without pipelining, a statement that only spares need would delay each new session.
func TestPooledSessionDoesNotIdentifyItsServer(t *testing.T) {
	t.Parallel()
	l := tap(t, servertest.PgBouncer(t, start(t), "session").URL, func(_ *tapped, p []byte) ([]byte, error) {
		if strings.Contains(string(p), "SELECT (extract(epoch FROM pg_postmaster_start_time())") {
			t.Error("a session has asked when its server started")
		}
		return p, nil
	})
	cycle(t, l, 0)
}

func TestExhaustedPooler(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	pooler := servertest.PgBouncer(t, server, "session", "default_pool_size = 2", "query_wait_timeout = 1")
	l := open(t, pooler.URL)
	column(t, direct(t, pooler.URL), "SELECT 'takes the other'")
	began := time.Now()
	_, err := l.Acquire(t.Context(), request("k"))
	wantError(t, err, "query_wait_timeout")
	_, err = locker.OpenLocker(t.Context(), pooler.URL, locker.Config{})
	wantError(t, err, "query_wait_timeout")
	if took := time.Since(began); took > 10*time.Second {
		t.Errorf("took %v", took)
	}
}

// A heartbeat that reaches another session revokes the lock.
func TestHeartbeatOnForeignSession(t *testing.T) {
	t.Parallel()
	l := tap(t, shared(t)+"&listen=never", func(_ *tapped, p []byte) ([]byte, error) {
		if isHeartbeat(p) {
			p = rewritten(p, "locker_ping", "unknown")
		}
		return p, nil
	})
	lease, lost := revocable(t, l, "k", long)
	_, err := l.Extend(t.Context(), lease)
	wantError(t, err, "pool_mode=session")
	wantDisconnected(t, lost)
}
