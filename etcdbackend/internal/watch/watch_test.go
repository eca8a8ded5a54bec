package watch

import (
	"context"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/internal/test/faketime"
)

// scripted is a clientv3.Watcher whose responses the test supplies.
type scripted struct {
	clientv3.Watcher
	responses chan clientv3.WatchResponse
}

func (s scripted) Watch(context.Context, string, ...clientv3.OpOption) clientv3.WatchChan {
	return s.responses
}

func TestDeletion(t *testing.T) {
	created := func(revision int64) clientv3.WatchResponse {
		return clientv3.WatchResponse{Created: true, Header: &pb.ResponseHeader{Revision: revision}}
	}
	deleted := func(revision int64) clientv3.WatchResponse {
		return clientv3.WatchResponse{Events: []*clientv3.Event{{Kv: &mvccpb.KeyValue{ModRevision: revision}}}}
	}
	faketime.Test(t, func(t *testing.T) {
		server, wake := scripted{responses: make(chan clientv3.WatchResponse)}, NewSignal()
		defer New(server).Deletion(t.Context(), "k", 10, wake, wake)()
		defer close(server.responses)
		for _, step := range []struct {
			name  string
			resp  clientv3.WatchResponse
			wakes bool
		}{
			{"start on a lagging member", created(8), false},
			{"deletion of an earlier key", deleted(9), false},
			{"compaction", clientv3.WatchResponse{CompactRevision: 11}, false},
			{"restart after a gap", created(11), true},
			{"deletion", deleted(12), true},
		} {
			server.responses <- step.resp
			synctest.Wait()
			if woke := len(wake) > 0; woke != step.wakes {
				t.Fatalf("%s: woke = %t, want %t", step.name, woke, step.wakes)
			}
			if step.wakes {
				<-wake
			}
		}
	})
}
