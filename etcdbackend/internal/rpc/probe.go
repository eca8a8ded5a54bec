package rpc

import (
	"context"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/locker/locker/internal/pace"
)

// probeAfter is how long a connection may stay silent before it is compared with a new one. That leaves
// time to repeat a request within the default release timeout, which redialAfter does not.
const probeAfter = 1500 * time.Millisecond

// probe closes the connections that stay silent although the endpoints reply on new ones. Time alone
// cannot tell a dead connection from a server that is slow or stalled, whose connections must stay.
func (c *Conn) probe() {
	alreadyProbing := c.probing.Swap(true)
	if alreadyProbing {
		return
	}
	c.gate.Go(func(ctx context.Context) {
		defer c.probing.Store(false)
		stillSilent := c.dialer.Load().markSilent()

		// A connection may only be waiting for a slow write. Status needs none, and the balancer sends
		// one of these requests on each connection.
		var requests sync.WaitGroup
		defer requests.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		members := pb.NewMaintenanceClient(c.client.ActiveConnection())
		for range c.client.Endpoints() {
			requests.Go(func() { _, _ = members.Status(ctx, &pb.StatusRequest{}) }) // any reply ends the silence
		}

		due := time.Now().Add(hedgeDelay) // a healthy member has replied by then
		if !pace.Sleep(ctx, hedgeDelay) {
			return
		}
		c.catchUp(due)
		if len(stillSilent()) == 0 {
			return
		}

		// Replies on new connections show that this process can read, so it need not catch up again.
		allReply := !slices.Contains(c.clusterIDs(ctx), 0)
		if allReply && pace.Sleep(ctx, hedgeDelay) {
			for _, conn := range stillSilent() {
				_ = conn.Close()
			}
		}
	})
}
