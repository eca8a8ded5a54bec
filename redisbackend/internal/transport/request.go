package transport

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
)

// Request is a call or a query on its way through a Node.
type Request struct {
	ctx    context.Context
	call   script.Call
	query  func(context.Context, redis.UniversalClient) error // nil for a call
	done   chan struct{}                                      // closed at the end, or
	notify func(Result)                                       // called at the end

	queue  *batcher
	added  time.Time
	sendBy time.Time // it times out if it is still queued then; guarded by queue.mu
	taken  bool      // by a batch, which then owns the fields below; guarded by queue.mu

	result     Result
	amendments int  // how often the server has lacked something; see amend
	withSource bool // the server does not have the script cached
	grouped    bool // it last shared a script with other calls
	setbacks
}

// finish delivers the result, with err as its error. It is called once.
func (r *Request) finish(err error) {
	r.result.Err = err
	if r.notify != nil {
		r.notify(r.result)
	} else {
		close(r.done)
	}
}

// Wait returns the result, or an error once the request's context has ended.
func (r *Request) Wait() Result {
	select {
	case <-r.done:
	case <-r.ctx.Done():
	case <-r.queue.gate.Context().Done():
	}
	var res Result
	select {
	case <-r.done:
		res = r.result
	default:
		r.queue.mu.Lock()
		res = Result{Err: errClosed, InDoubt: r.taken || r.result.InDoubt} // it is not taken from now on
		r.queue.mu.Unlock()
	}
	if res.Err != nil && Ended(r.ctx) != nil {
		res.Err = Abandoned(r.ctx, r.added)
	}
	return res
}
