package login

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/locker/locker/internal/pace"
)

const (
	// promptReply is how soon a member replies unless it is busy with logins.
	promptReply = 200 * time.Millisecond
	// frozenAfter is how long another member must then stay silent.
	frozenAfter = 2 * promptReply
)

// memberSeemsFrozen reports, after frozenAfter, whether a member is silent while at least half reply
// promptly. The delay of a login cannot tell a frozen member from a busy cluster. Repeating the login
// saves the locks in the first case, and costs a fleet all of them in the second.
func memberSeemsFrozen(ctx context.Context, client *clientv3.Client) bool {
	var pings sync.WaitGroup
	defer pings.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	members := len(client.Endpoints())
	replies := make(chan struct{}, members)
	for range members { // the balancer takes them in turn
		pings.Go(func() {
			ping(ctx, client.ActiveConnection())
			replies <- struct{}{}
		})
	}
	pace.Sleep(ctx, promptReply)
	halfArePrompt := 2*len(replies) >= members
	pace.Sleep(ctx, frozenAfter-promptReply)
	oneIsSilent := len(replies) < members
	return halfArePrompt && oneIsSilent && ctx.Err() == nil
}

// ping waits for any reply to a read that needs the leader, as a login does. It bypasses the client's
// interceptors, which would answer a refused token with a login.
func ping(ctx context.Context, conn *grpc.ClientConn) {
	stream, err := bareConn{conn}.NewStream(ctx, &grpc.StreamDesc{}, pb.Cluster_MemberList_FullMethodName)
	if err != nil {
		return
	}
	_ = stream.SendMsg(&pb.MemberListRequest{Linearizable: true}) // after an error, RecvMsg returns at once
	_ = stream.RecvMsg(&pb.MemberListResponse{})
}
