package sqlbackend_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgconn/ctxwatch"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// A replicatedWrite is a call that must not succeed until a replica has its commit.
type replicatedWrite struct {
	name   string
	shared bool
	call   func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error)
}

var replicatedWrites = []replicatedWrite{
	{name: "Insert", call: acquireNewKey},
	{name: "SharedInsert", call: acquireNewKey, shared: true},
	{name: "Renewal", call: func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
		return b.Extend(ctx, held)
	}},
	{name: "Transfer", call: transferLease},
	{name: "Claim", call: func(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
		_, err := b.ClaimRecord(ctx, held.Key, held.Token)
		return held, err
	}},
}

func acquireNewKey(ctx context.Context, b *sqlbackend.Backend, _ locker.Lease) (locker.Lease, error) {
	return b.Acquire(ctx, request("new"))
}

func transferLease(ctx context.Context, b *sqlbackend.Backend, held locker.Lease) (locker.Lease, error) {
	return b.Transfer(ctx, held, request(held.Key))
}

// prepare creates the tables, and returns the lease for w.call.
func (w replicatedWrite) prepare(t *testing.T, b *sqlbackend.Backend) locker.Lease {
	t.Helper()
	if w.shared {
		b.ActBusy()
	}
	_, err := b.ClaimRecord(t.Context(), "other", 1)
	check(t, err)
	return acquire(t, b, "held")
}

// awaitUnfinished waits for a condition, and fails if the call returns first.
func awaitUnfinished(t *testing.T, call <-chan result, what string, reached func() bool) {
	t.Helper()
	servertest.Eventually(t, what, func() bool { return len(call) > 0 || reached() })
	if len(call) > 0 {
		t.Fatalf("the call returned %v while no replica had its commit", (<-call).err)
	}
}

// MariaDB lets other sessions read a commit that still waits for a replica. The reply is lost meanwhile.
func TestCommitThatNoReplicaHas(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t, "--log-bin=bin", "--rpl-semi-sync-master-timeout=3600000")
	for _, w := range replicatedWrites {
		t.Run(w.name, func(t *testing.T) {
			waiting := func() int {
				return d.count(t, "information_schema.processlist WHERE state LIKE '%semi-sync%' AND info LIKE '%`"+w.name+"%'")
			}
			network := newNetwork(t)
			b := open(t, d.url+"&table="+w.name, locker.Config{Dial: network.DialContext})
			held := w.prepare(t, b)
			d.exec(t, "SET GLOBAL rpl_semi_sync_master_enabled = ON")
			defer d.exec(t, "SET GLOBAL rpl_semi_sync_master_enabled = OFF")

			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			call := start(func() (locker.Lease, error) { return w.call(ctx, b, held) })
			awaitUnfinished(t, call, "the write waits for a replica", func() bool { return waiting() > 0 })
			network.Reset()
			awaitUnfinished(t, call, "another write waits", func() bool { return waiting() > 1 })
			cancel()
			if err := servertest.Receive(t, call).err; err == nil || errors.Is(err, locker.ErrRefused) {
				t.Errorf("got %v, want an unknown outcome", err)
			}
		})
	}
}

// replicaPair is a PostgreSQL primary whose commits wait until its standby has applied them.
type replicaPair struct{ primary, standby database }

func startReplicaPair(t *testing.T) replicaPair {
	t.Helper()
	primary := startPostgres(t, "-c", "synchronous_standby_names=*", "-c", "synchronous_commit=remote_apply")
	standby, err := servertest.StartStandby(t.Context(), primary.server)
	check(t, err)
	t.Cleanup(func() { check(t, standby.Stop()) })
	return replicaPair{primary: primary, standby: database{DB: openDB(t, "pgx", standby.URL)}}
}

// wantRepeat stops the standby and starts a write. Once cancel has ended the write's wait, another one
// must wait, and the call must succeed when the standby resumes.
func (p replicaPair) wantRepeat(t *testing.T, b *sqlbackend.Backend, w replicatedWrite, cancel func(*testing.T)) {
	t.Helper()
	held := w.prepare(t, b)
	p.standby.exec(t, "SELECT pg_wal_replay_pause()")
	resume := func() { p.standby.exec(t, "SELECT pg_wal_replay_resume()") }
	defer resume()

	var latest time.Time
	anotherWaits := func() bool {
		previous := latest
		const query = "SELECT COALESCE(max(query_start), $1) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
		check(t, p.primary.QueryRowContext(t.Context(), query, previous).Scan(&latest))
		return latest.After(previous)
	}
	call := start(func() (locker.Lease, error) { return w.call(t.Context(), b, held) })
	awaitUnfinished(t, call, "the write waits for the standby", anotherWaits)
	cancel(t)
	awaitUnfinished(t, call, "another write waits", anotherWaits)
	resume()
	wantHeld(t, b, succeed(t, call)...)
}

func (p replicaPair) cancelWaits(t *testing.T) {
	t.Helper()
	p.primary.exec(t, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
}

func TestCanceledWaitForStandby(t *testing.T) {
	t.Parallel()
	pair := startReplicaPair(t)
	pooler := tableURL(servertest.PgBouncer(t, pair.primary.server, "transaction"))
	for route, url := range map[string]string{"Direct": pair.primary.url, "Pooler": pooler} {
		t.Run(route, func(t *testing.T) {
			for _, w := range replicatedWrites {
				t.Run(w.name, func(t *testing.T) {
					pair.wantRepeat(t, open(t, url+"&table="+route+w.name, locker.Config{}), w, pair.cancelWaits)
				})
			}
		})
	}

	// With one connection, the watchdog cannot ask the server, and gives the statement up. The driver
	// then sends a cancel request and returns the statement's result, as lib/pq does.
	t.Run("ByTheDriver", func(t *testing.T) {
		servertest.Long(t)
		config, err := pgx.ParseConfig(pair.primary.server.URL)
		check(t, err)
		config.BuildContextWatcherHandler = func(conn *pgconn.PgConn) ctxwatch.Handler {
			return &pgconn.CancelRequestContextWatcherHandler{Conn: conn, DeadlineDelay: time.Minute}
		}
		db := stdlib.OpenDB(*config)
		defer db.Close()
		db.SetMaxOpenConns(1)
		pair.wantRepeat(t, onPool(t, db), replicatedWrite{call: transferLease}, func(*testing.T) {})
	})
}
