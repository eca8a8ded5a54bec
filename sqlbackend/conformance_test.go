package sqlbackend_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/conformance/storetest"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
	"github.com/locker/locker/sqlbackend"
)

// harness connects to url, which leads to the database. It has no SeedToken, because a deleted
// row passes its token on to all new keys.
func (d database) harness(t *testing.T, url string) conformance.Harness {
	t.Helper()
	operator := open(t, d.url, locker.Config{})
	return conformance.Harness{
		TTL:           2 * time.Second,
		AtOnce:        6, // with more, logins on two cores can delay a write past its limit of a second
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,
		Open:          pgtest.Opener(url),
		Small:         pgtest.Opener(url + "&max_conns=2"),
		Process:       pgtest.Process(url),
		Server: conformance.Server{
			Pause: d.server.Pause, Resume: d.server.Resume,
			Crash: d.server.Crash, Restart: d.server.Restart, Wipe: d.server.Wipe,
			Kill: d.server.Kill, Start: d.server.Start,
			RefuseWrites: d.readOnly("on"), AcceptWrites: d.readOnly("off"),
		},
		Expire: func(ctx context.Context, lease locker.Lease) error {
			err := operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
			if errors.Is(err, locker.ErrLost) && time.Since(lease.Start) > lease.TTL {
				return nil
			}
			return err
		},
	}
}

// readOnly returns a hook that turns the server's read-only mode "on" or "off".
func (d database) readOnly(value string) func(context.Context) error {
	if d.dialect == sqlbackend.Postgres {
		return pgtest.ReadOnly(d.server, value)
	}
	return func(ctx context.Context) error {
		_, err := d.ExecContext(ctx, "SET GLOBAL read_only = "+value)
		return err
	}
}

func (d database) testStore(t *testing.T) {
	storetest.Run(t, storetest.Harness{
		Open: func(ctx context.Context, network *conformance.Network) (casbackend.Store, error) {
			l, err := locker.OpenLocker(ctx, d.url+"&table=stored", locker.Config{Dial: network.DialContext})
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = l.Close() })
			return l.(*sqlbackend.Backend).Store(), nil
		},
	})
}

func TestConformanceOnPostgres(t *testing.T) {
	servertest.Long(t)
	d := startPostgres(t, oddPostgres...)
	conformance.Run(t, d.harness(t, d.url))
}

func TestConformanceOnMariaDB(t *testing.T) {
	servertest.Long(t)
	d := startMariaDB(t, oddMariaDB...)
	conformance.Run(t, d.harness(t, d.url))
}

func TestConformanceOnMySQL(t *testing.T) {
	d := startMySQL(t, oddMariaDB...)
	conformance.Run(t, d.harness(t, d.url))
}

// The check must not send more callers than two connections can serve in time.
func TestLateCallsOnASmallPool(t *testing.T) {
	servertest.Long(t)
	d := startPostgres(t)
	conformance.Run(servertest.Only(t, "^late-by-a-moment$"), d.harness(t, d.url+"&max_conns=2"))
}

// Other clients keep the pooler's sessions in rotation, and must not notice the locks.
func TestConformanceBehindBusyTransactionPooler(t *testing.T) {
	servertest.Long(t)
	d := startPostgres(t)
	pooler := servertest.PgBouncer(t, d.server, "transaction",
		"default_pool_size = 12", "max_client_conn = 1000", "server_round_robin = 1")
	app := openDB(t, "pgx", pooler.URL+"&default_query_exec_mode=exec")
	var load sync.WaitGroup
	t.Cleanup(load.Wait)
	for range 6 {
		load.Go(func() {
			for t.Context().Err() == nil {
				if _, err := app.ExecContext(context.WithoutCancel(t.Context()), "SELECT pg_sleep(0.02)"); err != nil {
					t.Errorf("the application's statement failed: %v", err)
					return
				}
			}
		})
	}
	h := d.harness(t, tableURL(pooler))
	h.Server = conformance.Server{Pause: d.server.Pause, Resume: d.server.Resume} // the pooler delays reconnects
	conformance.Run(servertest.Variant(t, servertest.Essentials), h)
}

// groupChecks are the checks that race grants and releases, or give them faults.
const groupChecks = `^(exclusive|token|(disturbed|interleaved)-(acquire|release|cleanup|takeover)|(ambiguous|late|abandoned)-(acquire|release)|` +
	`(acquire|release)-is-idempotent|cancel|withdrawn|linearizable|belief-windows-under-faults|neighbours|keys-are-independent|routine|load)`

func TestConformanceInGroups(t *testing.T) {
	servertest.Long(t)
	startPostgres(t).testConformanceInGroups(t)
}

func TestConformanceInGroupsOnMariaDB(t *testing.T) {
	servertest.Long(t)
	startMariaDB(t).testConformanceInGroups(t)
}

func TestConformanceInGroupsOnMySQL(t *testing.T) { startMySQL(t).testConformanceInGroups(t) }

// Every grant and release takes the path of a group, and those that overlap share the only place.
func (d database) testConformanceInGroups(t *testing.T) {
	var counts sqlbackend.GroupCounts
	h := d.harness(t, d.url)
	openSmall := h.Small
	h.Open = func(ctx context.Context, network *conformance.Network) (locker.Locker, error) {
		l, err := openSmall(ctx, network)
		if err == nil {
			l.(*sqlbackend.Backend).ActBusy()
			l.(*sqlbackend.Backend).CountGroups(&counts)
		}
		return l, err
	}
	h.Small = h.Open
	t.Cleanup(func() {
		grants, releases := counts.Grants.Load(), counts.Releases.Load()
		t.Logf("%d grants and %d releases have shared a statement", grants, releases)
		if grants == 0 || releases == 0 {
			t.Error("the suite has not tested groups")
		}
	})
	conformance.Run(servertest.Variant(t, groupChecks), h)
}
