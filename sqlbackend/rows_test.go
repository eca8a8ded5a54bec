package sqlbackend_test

import (
	"context"
	"database/sql"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// lockRows deletes rows in a transaction that stays open, as an operator's console might.
func (d database) lockRows(t *testing.T, table string, keys ...string) (unlock func()) {
	t.Helper()
	tx, err := d.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	check(t, err)
	for _, key := range keys {
		_, err = tx.ExecContext(t.Context(), "DELETE FROM "+table+" WHERE lock_key = '"+key+"'")
		check(t, err)
	}
	return func() { check(t, tx.Rollback()) }
}

// The application's pool has no lock timeout, so a statement that waited would keep its place for good.
func (d database) testLockedRows(t *testing.T) {
	ctx := t.Context()
	b, err := sqlbackend.New(ctx, d.DB, d.dialect, sqlbackend.Options{Table: "blocked"})
	check(t, err)
	defer b.Close()
	leases := make([]locker.Lease, 20)
	for i := range leases {
		leases[i] = acquire(t, b, "held"+strconv.Itoa(i))
	}
	for _, key := range []string{"free", "unused"} {
		check(t, b.Release(ctx, acquire(t, b, key)))
	}
	unlock := d.lockRows(t, "blocked", "held3", "held7", "free")

	var callers sync.WaitGroup
	for range 20 { // more than the backend has places
		ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
		defer cancel()
		callers.Go(func() { _, _ = b.Acquire(ctx, request("free")) })
		callers.Go(func() { _, _ = b.Extend(ctx, leases[3]) })
	}
	callers.Wait()
	for i, result := range b.ExtendBatch(ctx, leases) {
		if i == 3 || i == 7 {
			wantOutage(t, result.Err)
		} else if result.Err != nil {
			t.Errorf("lease %d, whose row is not locked: %v", i, result.Err)
		}
	}
	expired, err := b.Store().Expired(ctx, 0)
	check(t, errors.Join(err, b.Store().Delete(ctx, expired, 1)))
	if d.count(t, "blocked WHERE lock_key = 'unused'") > 0 {
		t.Error("a locked row stopped the clean-up of another")
	}

	time.AfterFunc(50*time.Millisecond, unlock)
	_, err = b.Extend(ctx, leases[3])
	check(t, err)
	acquire(t, b, "free")
}

func TestLockedRowCostsOneLock(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		locks := hold(t, open(t, d.url, locker.Config{}), 100)
		d.lockRows(t, "locker_leases", locks[50].Key())
		for locks[50].Err() == nil {
			time.Sleep(100 * time.Millisecond)
		}
		awaitRenewal(t, append(locks[:50:50], locks[51:]...))
	})
}
