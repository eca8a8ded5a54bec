package sqlbackend_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

const galeraProvider = "/usr/lib/galera/libgalera_smm.so"

// startGalera returns the two nodes of a cluster.
func startGalera(t *testing.T, args ...string) (first, second database) {
	t.Helper()
	if _, err := os.Stat(galeraProvider); err != nil {
		servertest.Skip(t, "galera", "apt-get install galera-4")
	}
	freeAddr := func() string {
		port, err := servertest.FreePort(t.Context())
		check(t, err)
		return "127.0.0.1:" + strconv.Itoa(port)
	}
	nodeArgs := func(addr, peer string) []string {
		return append([]string{
			"--wsrep-on=ON", "--wsrep-provider=" + galeraProvider, "--binlog-format=ROW", "--innodb-autoinc-lock-mode=2",
			"--wsrep-node-address=" + addr, "--wsrep-sst-receive-address=" + freeAddr(), "--wsrep-cluster-address=gcomm://" + peer,
			"--wsrep-provider-options=gmcast.listen_addr=tcp://" + addr + ";ist.recv_addr=" + freeAddr() + ";gcache.size=8M",
		}, args...)
	}
	awaitSync := func(node database) {
		servertest.Eventually(t, "the node has joined", func() bool {
			var name, state string
			err := node.QueryRowContext(t.Context(), "SHOW STATUS LIKE 'wsrep_local_state_comment'").Scan(&name, &state)
			return err == nil && state == "Synced"
		})
	}
	firstAddr := freeAddr()
	first = startMariaDB(t, nodeArgs(firstAddr, "")...)
	awaitSync(first)

	// With a copy of the data, the second node needs no full state transfer.
	copied := t.TempDir()
	// It still gets a file by rsync, whose daemon gives up root's privileges.
	check(t, os.Chmod(filepath.Dir(copied), 0o711))
	check(t, os.Chmod(copied, 0o777))
	check(t, first.server.Shutdown(t.Context()))
	check(t, os.CopyFS(copied, os.DirFS(filepath.Join(filepath.Dir(first.server.Socket), "data"))))
	check(t, first.server.Start(t.Context()))
	awaitSync(first)
	second = startMariaDB(t, append(nodeArgs(freeAddr(), firstAddr), "--datadir="+copied)...)
	awaitSync(second)
	return first, second
}

func TestGalera(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	first, second := startGalera(t)
	t.Run("URL", func(t *testing.T) { testLaggingNode(t, first, open(t, second.url, locker.Config{})) })
	for name, query := range map[string]string{"Prepared": "", "Interpolated": "?interpolateParams=true"} {
		t.Run(name, func(t *testing.T) {
			db := openDB(t, "mysql", "root@tcp("+second.server.Addr+")/test"+query)
			db.SetMaxOpenConns(1)
			testLaggingNode(t, first, newOnPool(t, db))
			var syncWait int
			check(t, db.QueryRowContext(t.Context(), "SELECT @@wsrep_sync_wait").Scan(&syncWait))
			if syncWait != 0 {
				t.Errorf("the application's session has wsrep_sync_wait=%d, want 0", syncWait)
			}
		})
	}
}

// MariaDB poses as a MySQL with Galera, which has no SET STATEMENT.
func TestGaleraWithoutMariaDB(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	first, second := startGalera(t, "--version=8.0.36")
	testLaggingNode(t, first, open(t, second.url, locker.Config{}))

	servertest.WantFinding(t, newOnPool(t, second.DB), "cluster", locker.SeverityWarning, "wsrep_sync_wait=7")
	advised := openDB(t, "mysql", "root@tcp("+second.server.Addr+")/test?wsrep_sync_wait=7")
	testLaggingNode(t, first, newOnPool(t, advised))
}

func newOnPool(t *testing.T, db *sql.DB) *sqlbackend.Backend {
	t.Helper()
	b, err := sqlbackend.New(t.Context(), db, sqlbackend.MySQL, sqlbackend.Options{})
	check(t, err)
	t.Cleanup(func() { _ = b.Close() })
	return b
}

// testLaggingNode writes on the first node, and at once uses the result on another that lags behind it.
func testLaggingNode(t *testing.T, first database, lagging *sqlbackend.Backend) {
	t.Helper()
	ctx, ahead := t.Context(), open(t, first.url, locker.Config{})
	first.exec(t, "CREATE TABLE IF NOT EXISTS orders (id int PRIMARY KEY, n int) SELECT seq AS id, 0 AS n FROM seq_1_to_20000")
	// Every node applies this update before the writes that follow it.
	lag := func() { first.exec(t, "UPDATE orders SET n = n + 1") }
	acquireAhead := func(t *testing.T) locker.Lease {
		lag()
		return acquire(t, ahead, t.Name())
	}
	entryAhead := func(t *testing.T) casbackend.Entry {
		entry, err := ahead.Store().Get(ctx, acquireAhead(t).Key)
		check(t, err)
		return entry
	}
	claimAhead := func(t *testing.T) locker.Record {
		_, err := ahead.ClaimRecord(ctx, t.Name(), 1) // may create the table, for which all nodes wait
		check(t, err)
		lag()
		rec, err := ahead.ClaimRecord(ctx, t.Name(), 2)
		check(t, err)
		return rec
	}
	t.Run("Inspect", func(t *testing.T) {
		lease := acquireAhead(t)
		if holding, err := lagging.Inspect(ctx, lease.Key); err != nil || holding.Token != lease.Token {
			t.Errorf("got %+v, %v; want token %d", holding, err, lease.Token)
		}
	})
	t.Run("Release", func(t *testing.T) { servertest.Release(t, lagging, acquireAhead(t)) })
	t.Run("Put", func(t *testing.T) {
		entry := entryAhead(t)
		_, err := lagging.Store().Put(ctx, entry.Key, entry.Version, entry.Record)
		check(t, err)
	})
	t.Run("Renew", func(t *testing.T) {
		if versions, err := lagging.Store().Renew(ctx, []casbackend.Entry{entryAhead(t)}); err != nil || versions[0] == "" {
			t.Errorf("got %q, %v; want a new version", versions, err)
		}
	})
	t.Run("ReadRecord", func(t *testing.T) { servertest.WantRecord(t, lagging, claimAhead(t)) })
	t.Run("WriteRecord", func(t *testing.T) {
		rec := claimAhead(t)
		rec.Seq++
		check(t, lagging.WriteRecord(ctx, rec))
	})
	servertest.WantFinding(t, lagging, "cluster", locker.SeverityOK, "Galera")
}
