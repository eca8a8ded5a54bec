package redisbackend_test

import (
	"bytes"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Records work with the permissions of locks, and with the greatest token and size.
func TestRecords(t *testing.T) {
	t.Parallel()
	server, ctx := start(t), t.Context()
	b, admin := open(t, restricted(t, server, "-del")), direct(t, server)
	const token = 1<<53 - 1
	want := locker.Record{Key: "k", Token: token, Seq: 1 << 53, Value: bytes.Repeat([]byte("1 \x00\n"), locker.MaxRecordSize/4)}
	_, claimErr := b.ClaimRecord(ctx, "k", token)
	if err := errors.Join(claimErr, b.WriteRecord(ctx, want)); err != nil {
		t.Fatal(err)
	}
	_, claimErr = b.ClaimRecord(ctx, "k", token-1)
	for i, err := range []error{
		claimErr,
		b.WriteRecord(ctx, locker.Record{Key: "k", Token: token, Seq: want.Seq - 1}),
		b.WriteRecord(ctx, locker.Record{Key: "k", Token: token + 1, Seq: want.Seq}),
		b.WriteRecord(ctx, locker.Record{Key: "unclaimed", Token: 1}),
	} {
		if !errors.Is(err, locker.ErrStaleToken) {
			t.Errorf("stale call %d: %v", i, err)
		}
	}
	if got, err := b.ClaimRecord(ctx, "k", token); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("a repeated claim changed the record: token %d, seq %d, %v", got.Token, got.Seq, err)
	}
	want.Token, want.Seq = token+1, 0
	if got, err := b.ClaimRecord(ctx, "k", token+1); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("the next claim: token %d, seq %d, %v", got.Token, got.Seq, err)
	}
	if ttl := admin.TTL(ctx, "locker:{k}:record").Val(); ttl != -1 {
		t.Errorf("the record's TTL is %v", ttl)
	}

	do(t, server, "config", "set", "maxmemory", "1") // a full server still reads and deletes
	if got, err := b.ReadRecord(ctx, "k"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("read: token %d, seq %d, %v", got.Token, got.Seq, err)
	}
	if err := b.WriteRecord(ctx, want); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("write to a full server: %v", err)
	}
	if err := b.DeleteRecord(ctx, "k"); err != nil || admin.DBSize(ctx).Val() != 0 {
		t.Errorf("delete: %v, and %d keys are left", err, admin.DBSize(ctx).Val())
	}
}

func TestRecordsNeedThePrimaryAndItsReplicas(t *testing.T) {
	t.Parallel()
	server := start(t)
	b := open(t, server.URL+"?replicas=1")
	if _, err := b.ClaimRecord(t.Context(), "k", 1); !errors.Is(err, transport.ErrReplicas) {
		t.Errorf("claim without a replica: %v", err)
	}
	host, port, _ := strings.Cut(start(t).Addr, ":")
	do(t, server, "replicaof", host, port)
	if _, err := b.ReadRecord(t.Context(), "k"); !errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("read on a replica: %v", err)
	}
}

func TestRedlockKeepsNoRecords(t *testing.T) {
	t.Parallel()
	store, _ := locker.As[locker.RecordStore](redlock(t, servertest.RedisServers(t, 3), ""))
	if _, err := store.ClaimRecord(t.Context(), "k", 1); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("got %v, want ErrUnsupported", err)
	}
}
