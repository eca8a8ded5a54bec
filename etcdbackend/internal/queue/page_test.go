package queue

import (
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
)

func TestPagesGrowOnlyOnAFastLink(t *testing.T) {
	page := &pb.RangeResponse{Count: 100_000, Kvs: []*mvccpb.KeyValue{{Key: []byte("k"), Value: []byte("label")}}}
	for took, want := range map[time.Duration]int64{time.Millisecond: maxPage, pageTime / 2: 2 * minPage, pageTime: minPage} {
		if got := nextLimit(page, minPage, took-1); got != want {
			t.Errorf("after a page that took %v, the next has %d entries, want %d", took, got, want)
		}
	}
}
