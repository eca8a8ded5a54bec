package rpc

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/locker/locker"
)

// surveyTimeout is how long [Conn.Survey] waits for an endpoint.
const surveyTimeout = time.Second

var errOtherCluster = fmt.Errorf("%w: an endpoint belongs to another etcd cluster than at first; "+
	"list the members of one cluster only, and reopen the client if the cluster was replaced", locker.ErrUnavailable)

// Verify returns err, or an error if the reply with this header comes from another cluster than the
// first reply did.
func (c *Conn) Verify(header *pb.ResponseHeader, err error) error {
	if err != nil || c.sameCluster(header) {
		return err
	}
	if !c.mixed.Swap(true) {
		c.gate.Go(func(ctx context.Context) {
			for Sleep(ctx, surveyTimeout) && c.Survey(ctx) != nil { // the condition does the work
			}
			c.mixed.Store(false)
		})
	}
	return errOtherCluster
}

func (c *Conn) sameCluster(header *pb.ResponseHeader) bool {
	id := header.GetClusterId() // grpc-proxy's own replies have none
	return id == 0 || c.clusterID.Load() == id || c.clusterID.CompareAndSwap(0, id) || c.clusterID.Load() == id
}

// Mixed returns an error from the first reply of another cluster until a survey finds none. No lock
// may be granted meanwhile, because other processes may be using that cluster.
func (c *Conn) Mixed() error {
	if c.mixed.Load() {
		return errOtherCluster
	}
	return nil
}

// Survey asks every endpoint for its cluster ID, and fails if one differs. It ignores endpoints that
// do not reply.
func (c *Conn) Survey(ctx context.Context) error {
	endpoints := c.client.Endpoints()
	if len(endpoints) < 2 {
		return nil // Verify sees all there is to see
	}
	timeout := surveyTimeout
	if deadline, ok := ctx.Deadline(); ok {
		timeout = min(timeout, time.Until(deadline)/2) // a silent endpoint must not use up the caller's time
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	headers := make([]*pb.ResponseHeader, len(endpoints))
	var requests sync.WaitGroup
	for i, endpoint := range endpoints {
		requests.Go(func() { headers[i] = c.identify(ctx, endpoint) })
	}
	requests.Wait()
	for _, header := range headers {
		if !c.sameCluster(header) {
			return errors.New("the endpoints belong to different etcd clusters, which would grant " +
				"the same lock twice; compare them with etcdctl endpoint status -w json")
		}
	}
	return nil
}

// identify returns the header of a reply from one endpoint, or nil.
func (c *Conn) identify(ctx context.Context, endpoint string) *pb.ResponseHeader {
	conn, err := c.client.Dial(endpoint)
	if err != nil {
		return nil
	}
	defer conn.Close()
	// A learner serves Status but not MemberList. Status can require the root role.
	if resp, err := pb.NewMaintenanceClient(conn).Status(ctx, &pb.StatusRequest{}); err == nil {
		return resp.Header
	}
	resp, _ := pb.NewClusterClient(conn).MemberList(ctx, &pb.MemberListRequest{})
	return resp.GetHeader()
}
