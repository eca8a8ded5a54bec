package sqlbackend_test

import (
	"crypto/rand"
	"fmt"
	"sync"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// In each of these tables the floor has no row yet, and several replicas lock keys that nobody else wants.
func TestFirstInsertsSurviveDeadlocks(t *testing.T) {
	servertest.Long(t)
	each(t, mysqlServers, func(t *testing.T, d database) {
		t.Run("new", func(t *testing.T) { acquireFreeKeys(t, d.slowReplicas(t, "created", "")) })
		t.Run("Schema", func(t *testing.T) {
			schema, err := sqlbackend.Schema(d.dialect, "migrated")
			check(t, err)
			d.exec(t, schema)
			acquireFreeKeys(t, d.slowReplicas(t, "migrated", "&ddl=false"))
		})
		t.Run("TRUNCATE", func(t *testing.T) {
			replicas := d.slowReplicas(t, "truncated", "")
			acquireFreeKeys(t, replicas)
			d.exec(t, "TRUNCATE truncated")
			acquireFreeKeys(t, replicas)
		})
	})
}

func TestCreateFloorKeepsTheFloor(t *testing.T) {
	servertest.Long(t)
	each(t, mysqlServers, func(t *testing.T, d database) {
		b := open(t, d.url, locker.Config{})
		for _, floor := range []int{0, 42} { // the first round finds no row
			d.exec(t, fmt.Sprint("UPDATE locker_leases SET token = ", floor))
			check(t, b.CreateFloor(t.Context()))
			if d.count(t, fmt.Sprint("locker_leases WHERE lock_key = '' AND token = ", floor)) != 1 {
				t.Errorf("the floor has no row with token %d", floor)
			}
		}
	})
}

// slowReplicas opens backends on a table whose inserts are slow enough to overlap.
func (d database) slowReplicas(t *testing.T, table, params string) (replicas []*sqlbackend.Backend) {
	t.Helper()
	for range 4 {
		replicas = append(replicas, open(t, d.url+"&table="+table+params, locker.Config{}))
	}
	d.exec(t, fmt.Sprintf("CREATE TRIGGER slow_%[1]s BEFORE INSERT ON %[1]s FOR EACH ROW DO SLEEP(0.01)", table))
	return replicas
}

func acquireFreeKeys(t *testing.T, replicas []*sqlbackend.Backend) {
	t.Helper()
	calls := 16 * len(replicas)
	failures := make(chan error, calls)
	var running sync.WaitGroup
	for i := range calls {
		running.Go(func() {
			if _, err := replicas[i%len(replicas)].Acquire(t.Context(), request(rand.Text())); err != nil {
				failures <- err
			}
		})
	}
	running.Wait()
	if n := len(failures); n > 0 {
		t.Errorf("%d of %d acquires of free keys failed: %v", n, calls, <-failures)
	}
}
