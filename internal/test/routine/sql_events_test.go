package routine

import (
	"context"
	"crypto/rand"
	"database/sql"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
)

// TestSQLEvents plays the events that affect a whole database, on servers of their own.
func TestSQLEvents(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var all sync.WaitGroup // the cases mostly wait
	for _, b := range backends {
		hasTable := strings.HasSuffix(b.name, "-table")
		if !hasTable && b.name != "advisory" {
			continue
		}
		all.Go(func() {
			t.Run(b.name, func(t *testing.T) {
				d := b.start(t, false)
				playRefusedConnections(t, d)
				if hasTable {
					playWriteStall(t, d)
				}
				if !isMySQL(d) {
					playSerializableDefault(t, d)
				}
			})
		})
	}
	all.Wait()
}

func isMySQL(d *deployment) bool { return strings.HasPrefix(d.url, "mysql") }

func adminOf(t *testing.T, d *deployment) *sql.DB {
	t.Helper()
	if isMySQL(d) {
		return openDB(t, "mysql", strings.NewReplacer("mysql://", "", "@", "@tcp(", "/test", ")/test").Replace(d.url))
	}
	url := strings.Replace(d.url, "+table", "", 1)
	if d.endpoint != "" {
		url = strings.Replace(url, d.endpoint+",", "", 1)
	}
	return openDB(t, "pgx", url)
}

// A backup or a migration blocks the lock table.
func playWriteStall(t *testing.T, d *deployment) {
	t.Helper()
	const stallTime = 8500 * time.Millisecond // leaves a busy machine time to end it
	begin, end := "BEGIN; LOCK locker_leases", "COMMIT"
	if isMySQL(d) {
		begin, end = "FLUSH TABLES WITH READ LOCK", "UNLOCK TABLES"
	}
	conn, err := adminOf(t, d).Conn(t.Context())
	servertest.Must(t, err)
	defer conn.Close()
	stall := action{play: func(s *scene) {
		_, err := conn.ExecContext(s.ctx, begin)
		servertest.Must(s.t, err)
		time.AfterFunc(stallTime, func() { _, _ = conn.ExecContext(context.Background(), end) }) // or the calls fail
	}}
	playAll(t, d, []event{{name: "writes-stall", interrupts: true, serverWide: true, on: func(subject) action { return stall }}})
}

func playSerializableDefault(t *testing.T, d *deployment) {
	t.Helper()
	admin := adminOf(t, d)
	change := onceIf(true, func(s *scene) {
		exec(s.t, admin, "ALTER SYSTEM SET default_transaction_isolation = serializable", "SELECT pg_reload_conf()")
		s.lockDistinctKeys()
	})
	playAll(t, d, []event{{name: "default-becomes-serializable", serverWide: true, on: func(subject) action { return change }}})
}

// As after a change of password or on a full server, only the open connections work. The backends' own
// tests show that no timer closes the last of them.
func playRefusedConnections(t *testing.T, d *deployment) {
	t.Helper()
	_, rest, _ := strings.Cut(d.url, "@")
	hosts, _, _ := strings.Cut(rest, "/")
	for _, subj := range []subject{{d, "url", false}, {d, "own-client", true}} {
		t.Run(subj.name+"/new-connections-are-refused", func(t *testing.T) {
			s := newScene(t, subj)
			refuse := func() {
				for addr := range strings.SplitSeq(hosts, ",") {
					s.net.route(addr, nowhere)
				}
			}
			servertest.Must(t, s.fillPool())
			report(t, extend(s, s.keys+"held", refuse))
			report(t, acquireFreeKey(s, s.keys+"free", refuse))
			report(t, ping(s, "", refuse))
			s.lockDistinctKeys()
		})
	}
}

// lockDistinctKeys makes calls that overlap, but need not wait for each other.
func (s *scene) lockDistinctKeys() {
	var workers sync.WaitGroup
	for range 8 {
		workers.Go(func() {
			for range 20 {
				report(s.t, s.client.Do(s.ctx, s.keys+rand.Text(), nothing))
			}
		})
	}
	workers.Wait()
}
