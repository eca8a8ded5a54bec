package sqlbackend_test

import (
	"bytes"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

var wantStale = servertest.WantStale

var wantRecord = servertest.WantRecord

func (d database) testRecords(t *testing.T) {
	ctx, url := t.Context(), d.url+"&table=recorded"
	b := open(t, url, locker.Config{})
	rec := locker.Record{Key: "k'", Token: 5, Seq: 2, Value: bytes.Repeat([]byte("\x00\xff'\\"), locker.MaxRecordSize/4)}
	wantRecord(t, b, locker.Record{Key: rec.Key})
	wantStale(t, b.WriteRecord(ctx, rec))
	check(t, b.DeleteRecord(ctx, rec.Key))
	_, err := open(t, url+"&ddl=false", locker.Config{}).ClaimRecord(ctx, rec.Key, 5)
	wantError(t, err, "CREATE TABLE IF NOT EXISTS")

	_, err = b.ClaimRecord(ctx, rec.Key, 5)
	check(t, errors.Join(err, b.WriteRecord(ctx, rec), b.WriteRecord(ctx, rec)))
	wantStale(t, b.WriteRecord(ctx, locker.Record{Key: rec.Key, Token: 5, Seq: 1}))
	_, err = b.ClaimRecord(ctx, rec.Key, 4)
	wantStale(t, err)
	wantRecord(t, b, rec)
	for _, want := range []struct{ token, seq uint64 }{{5, 2}, {6, 0}} {
		if got, err := b.ClaimRecord(ctx, rec.Key, want.token); err != nil || got.Seq != want.seq || !bytes.Equal(got.Value, rec.Value) {
			t.Errorf("claiming with token %d returned seq %d, %d bytes, %v", want.token, got.Seq, len(got.Value), err)
		}
	}
	wantStale(t, b.WriteRecord(ctx, rec))

	old, next := locker.Record{Key: rec.Key, Token: 6, Value: rec.Value}, locker.Record{Key: rec.Key, Token: 6, Seq: 1}
	tx, err := d.BeginTx(ctx, nil)
	check(t, err)
	wantStale(t, b.WriteRecordTx(ctx, sqlbackend.InTx(tx), old))
	check(t, b.WriteRecordTx(ctx, sqlbackend.InTx(tx), next))
	wantRecord(t, b, old)
	check(t, tx.Commit())
	wantRecord(t, b, next)
	check(t, b.DeleteRecord(ctx, rec.Key))
	wantRecord(t, b, locker.Record{Key: rec.Key})
}

func TestBlockedClaimsLeaveRoomForRenewals(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		ctx, b := t.Context(), open(t, d.url+"&max_conns=3", locker.Config{})
		lease := acquire(t, b, "k")
		_, err := b.ClaimRecord(ctx, "k", 1)
		check(t, err)
		frozen, err := d.BeginTx(ctx, nil)
		check(t, err)
		check(t, b.WriteRecordTx(ctx, sqlbackend.InTx(frozen), locker.Record{Key: "k", Token: 1, Seq: 1}))
		var claims sync.WaitGroup
		defer claims.Wait()
		failed := make(chan error, 2)
		for token := range uint64(2) {
			claims.Go(func() {
				_, err := b.ClaimRecord(ctx, "k", token+1)
				failed <- err
			})
		}
		time.Sleep(200 * time.Millisecond)
		_, err = b.Extend(ctx, lease)
		if check(t, err); len(failed) > 0 {
			t.Error("the renewal waited for a claim")
		}
		err = <-failed
		if wantOutage(t, err); !strings.Contains(strings.ToLower(err.Error()), "lock") {
			t.Errorf("got %v, want a lock timeout", err)
		}
		check(t, frozen.Rollback())
	})
}
