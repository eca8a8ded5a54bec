package rpc

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

const (
	// surveyTimeout is how long a survey waits for an endpoint.
	surveyTimeout = pace.Silence
	// surveyInterval separates the surveys while the endpoints belong to several clusters. Each one
	// dials every endpoint, but no lock is granted until one succeeds.
	surveyInterval = time.Second
	// confirmingSurveys is how many surveys must agree that the cluster was replaced.
	confirmingSurveys = 20
)

var errOtherCluster = fmt.Errorf("%w: an endpoint belongs to another etcd cluster than at first; "+
	"list the members of one cluster only", locker.ErrUnavailable)

// Verify returns err, or an error if the reply with this header comes from another cluster than the
// one in use. It tells the Token of a denial.
func (c *Conn) Verify(header *pb.ResponseHeader, err error) error {
	if errors.Is(rpctypes.Error(err), rpctypes.ErrPermissionDenied) {
		c.Token.NoteDenial()
	}
	if err != nil || c.sameCluster(header.GetClusterId()) {
		return err
	}
	c.noteOtherCluster()
	return errOtherCluster
}

// noteOtherCluster makes Mixed fail until the endpoints belong to one cluster again.
func (c *Conn) noteOtherCluster() {
	alreadyMixed := c.mixed.Swap(true)
	if alreadyMixed {
		return
	}
	c.gate.Go(func(ctx context.Context) {
		for pace.Sleep(ctx, surveyInterval) {
			settled := c.settle(ctx)
			if settled {
				break
			}
		}
		c.mixed.Store(false)
	})
}

// sameCluster reports whether id is that of the cluster in use, or 0, as in grpc-proxy's own replies.
// The first ID that it sees becomes that of the cluster in use.
func (c *Conn) sameCluster(id uint64) bool {
	if id == 0 || c.clusterID.Load() == id {
		return true
	}
	first := c.clusterID.CompareAndSwap(0, id)
	return first || c.clusterID.Load() == id // a concurrent reply may just have stored the same ID
}

// Mixed returns an error from the first reply of another cluster until a survey finds none. No lock
// may be granted meanwhile, because other processes may be using that cluster.
func (c *Conn) Mixed() error {
	if c.mixed.Load() {
		return errOtherCluster
	}
	return nil
}

// settle reports whether the endpoints belong to one cluster again. If every one of them replies from
// the same other cluster, the cluster was replaced, and settle accepts the new one.
func (c *Conn) settle(ctx context.Context) bool {
	ids := slices.Compact(c.clusterIDs(ctx))
	seemsReplaced := len(ids) == 1 && !c.sameCluster(ids[0])
	if seemsReplaced && c.alwaysFinds(ctx, ids) {
		c.clusterID.Store(ids[0])
	}
	return c.agree(ids)
}

// alwaysFinds reports whether many surveys have the same result. Behind a load balancer, each one
// reaches only one member, which may be the only one that has left the cluster.
func (c *Conn) alwaysFinds(ctx context.Context, ids []uint64) bool {
	for range confirmingSurveys {
		if !slices.Equal(ids, slices.Compact(c.clusterIDs(ctx))) {
			return false
		}
	}
	return true
}

func (c *Conn) agree(ids []uint64) bool {
	return !slices.ContainsFunc(ids, func(id uint64) bool { return !c.sameCluster(id) })
}

// clusterIDs returns each endpoint's cluster ID, or 0 if it does not reply.
func (c *Conn) clusterIDs(ctx context.Context) []uint64 {
	ctx, cancel := context.WithTimeout(ctx, surveyTimeout)
	defer cancel()
	endpoints := c.client.Endpoints()
	ids := make([]uint64, len(endpoints))
	var requests sync.WaitGroup
	for i, endpoint := range endpoints {
		requests.Go(func() { ids[i] = c.identify(ctx, endpoint).GetClusterId() })
	}
	requests.Wait()
	return ids
}

// identify returns the header of a reply from one endpoint, or nil.
func (c *Conn) identify(ctx context.Context, endpoint string) *pb.ResponseHeader {
	c.endpoints.RLock()
	conn, err := c.client.Dial(endpoint)
	c.endpoints.RUnlock()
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
