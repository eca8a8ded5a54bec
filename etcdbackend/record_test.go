package etcdbackend_test

import (
	"context"
	"reflect"
	"sync/atomic"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
)

func TestRecordFencingAndFormat(t *testing.T) {
	t.Parallel()
	f, ctx := shared(t), t.Context()
	b := f.open()
	want := func(got locker.Record, err error) func(locker.Record) {
		return func(want locker.Record) {
			t.Helper()
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("got %v, %v, want %v", got, err, want)
			}
		}
	}
	rec := locker.Record{Key: "k", Token: 9, Seq: 18, Value: []byte("\x00\xff")}
	wantIs(t, b.WriteRecord(ctx, rec), locker.ErrStaleToken)
	want(b.ClaimRecord(ctx, "k", 9))(locker.Record{Key: "k", Token: 9})
	must(t, b.WriteRecord(ctx, rec))
	must(t, b.WriteRecord(ctx, rec))
	for _, stale := range []locker.Record{{Key: "k", Token: 9, Seq: 17}, {Key: "k", Token: 8, Seq: 19}, {Key: "k", Token: 10}} {
		wantIs(t, b.WriteRecord(ctx, stale), locker.ErrStaleToken)
	}
	want(b.ClaimRecord(ctx, "k", 9))(rec)
	rec.Token, rec.Seq = 10, 0
	want(b.ClaimRecord(ctx, "k", 10))(rec)
	wantIs(t, errOf(b.ClaimRecord(ctx, "k", 9)), locker.ErrStaleToken)
	want(b.ReadRecord(ctx, "k"))(rec)

	resp, err := f.admin.Get(ctx, f.prefix, clientv3.WithPrefix())
	must(t, err)
	stored := map[string]string{}
	for _, kv := range resp.Kvs {
		stored[string(kv.Key[len(f.prefix):])] = string(kv.Value)
	}
	if !reflect.DeepEqual(stored, map[string]string{
		"\x00\x00k\x00fence": "00000000000000000010 00000000000000000000",
		"\x00\x00k\x00value": "\x00\xff",
	}) {
		t.Errorf("stored as %q", stored)
	}
	for holding, err := range b.List(ctx) {
		t.Errorf("List returned %v, %v", holding, err)
	}
	must(t, b.DeleteRecord(ctx, "k"))
	want(b.ReadRecord(ctx, "k"))(locker.Record{Key: "k"})
}

func TestDelayedCopyOfDeleteRecord(t *testing.T) {
	t.Parallel()
	var on atomic.Bool
	var late sender
	b := shared(t).dial(intercept(&on, func(ctx context.Context, _ *pb.TxnRequest, send sender) error {
		late = send
		return send(ctx)
	}))
	must(t, errOf(b.ClaimRecord(t.Context(), "k", 1)))
	on.Store(true)
	must(t, b.DeleteRecord(t.Context(), "k"))
	on.Store(false)
	must(t, errOf(b.ClaimRecord(t.Context(), "k", 2)))
	must(t, late(t.Context()))
	must(t, b.WriteRecord(t.Context(), locker.Record{Key: "k", Token: 2}))
}
