package rpc

import (
	"context"
	"sync"
	"time"
)

const (
	// HedgeDelay is how long a member may take to reply before the request is sent again.
	HedgeDelay = 300 * time.Millisecond
	// maxCopies limits the copies of one request. All calls share one round-robin balancer, so
	// several copies may reach the same member.
	maxCopies = 10
	// maxHedges limits the recent, unanswered extra copies of all requests, so that hedging does
	// not multiply the load on a cluster that is merely busy.
	maxHedges = 16
)

type result[T any] struct {
	reply T
	err   error
}

// Hedge returns an Attempt that starts another copy of attempt every [HedgeDelay] until one is
// answered. gRPC keeps sending to a frozen member for longer than a short lease lasts.
// All copies have returned when the Attempt returns, but the server may still apply them.
func Hedge[T any](c *Conn, attempt Attempt[T]) Attempt[T] {
	return func(ctx context.Context) (T, error) {
		var copies sync.WaitGroup
		defer copies.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		results := make(chan result[T], maxCopies)
		send := func() {
			reply, err := attempt(ctx)
			results <- result[T]{reply, err}
		}
		copies.Go(send)

		timer := time.NewTimer(HedgeDelay)
		defer timer.Stop()
		var slot chan<- struct{} // non-nil while another copy is due
		for sent, returned := 1, 0; ; {
			select {
			case r := <-results:
				if returned++; returned == sent || !transient(r.err) {
					return r.reply, r.err
				}
			case <-timer.C:
				slot = c.hedges
			case slot <- struct{}{}:
				slot = nil
				copies.Go(func() { c.runHedge(send) })
				if sent++; sent < maxCopies {
					timer.Reset(HedgeDelay)
				}
			}
		}
	}
}

// runHedge calls send and frees its semaphore slot, early if this copy hangs too.
func (c *Conn) runHedge(send func()) {
	free := sync.OnceFunc(func() { <-c.hedges })
	defer free()
	defer time.AfterFunc(HedgeDelay, free).Stop()
	send()
}
