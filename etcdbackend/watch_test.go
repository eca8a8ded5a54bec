package etcdbackend_test

import (
	"context"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
)

// oldNews is a stream of watches from a member that is behind: each begins with the end of an earlier key of that name.
type oldNews struct {
	grpc.ClientStream
	mu   sync.Mutex
	keys [][]byte // asked for, not answered yet
	next *pb.WatchResponse
	told int
}

func (s *oldNews) SendMsg(m any) error {
	if create := m.(*pb.WatchRequest).GetCreateRequest(); create != nil {
		s.mu.Lock()
		s.keys = append(s.keys, create.Key)
		s.mu.Unlock()
	}
	return s.ClientStream.SendMsg(m)
}

func (s *oldNews) RecvMsg(m any) error {
	resp := m.(*pb.WatchResponse)
	if s.next != nil {
		resp.Header, resp.WatchId, resp.Events = s.next.Header, s.next.WatchId, s.next.Events
		s.next = nil
		return nil
	}
	err := s.ClientStream.RecvMsg(m)
	if err == nil && resp.Created {
		s.mu.Lock()
		defer s.mu.Unlock()
		old := &mvccpb.KeyValue{Key: s.keys[0], ModRevision: resp.Header.Revision - 1}
		s.keys = s.keys[1:]
		s.next = &pb.WatchResponse{Header: resp.Header, WatchId: resp.WatchId, Events: []*mvccpb.Event{{Type: mvccpb.DELETE, Kv: old}}}
		s.told++
	}
	return err
}

// TestNewsOfAnEarlierKey: the member that a waiter listens to is behind, and tells of the end of an earlier key with the name of the one
// before it. The waiter goes on listening.
func TestNewsOfAnEarlierKey(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	var news *oldNews
	holder := open(t, server.URL)
	b := newOn(t, server, nil, grpc.WithChainStreamInterceptor(
		func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			stream, err := open(ctx, desc, cc, method, opts...)
			if desc.StreamName != "Watch" || err != nil {
				return stream, err
			}
			news = &oldNews{ClientStream: stream}
			return news, nil
		}))
	lease, err := holder.Acquire(t.Context(), request("k"))
	if err != nil {
		t.Fatal(err)
	}
	waited := waits(t, b, request("k"))
	time.Sleep(2500 * time.Millisecond) // after that it asks once in a TTL
	if err := holder.Release(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-waited:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(3 * time.Second):
		t.Error("the waiter has not heard of the release")
	}
	if news == nil || news.told == 0 {
		t.Error("no old news was told")
	}
}

// TestWatchAfterTheLogin: the login with which the stream of watches was opened is over. Who waits from then on needs no more requests than before.
func TestWatchAfterTheLogin(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
	enableUsers(t, direct(t, server.URL))
	withUser := "etcd://root:s3cret@" + server.Addr
	holder := open(t, withUser)
	var leases []locker.Lease
	for _, key := range []string{"before", "after"} {
		lease, err := holder.Acquire(t.Context(), request(key))
		if err != nil {
			t.Fatal(err)
		}
		leases = append(leases, lease)
	}
	net := conformance.NewNetwork()
	t.Cleanup(func() { _ = net.Close() })
	b := openConfig(t, withUser, locker.Config{Dial: net.DialContext})
	before := waits(t, b, request("before")) // keeps the stream open
	root, err := clientv3.New(clientv3.Config{Endpoints: []string{server.Addr}, Username: "root", Password: "s3cret"})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := root.UserChangePassword(t.Context(), "root", "s3cret"); err != nil { // ends all logins
		t.Fatal(err)
	}
	after := waits(t, b, request("after"))
	time.Sleep(2 * time.Second) // it looks for what it may have missed
	began := net.Stats().Requests
	time.Sleep(time.Second)
	if n := net.Stats().Requests - began; n > 5 {
		t.Errorf("two who wait make %d requests in a second", n)
	}
	for _, lease := range leases {
		if err := holder.Release(t.Context(), lease); err != nil {
			t.Error(err)
		}
	}
	for _, waited := range []<-chan error{before, after} {
		if err := <-waited; err != nil {
			t.Error(err)
		}
	}
}
