package transport

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/script"
)

const (
	// replicaTimeout is how long the server waits for its replicas to confirm.
	replicaTimeout = time.Second
	// maxSends bounds how often a call is sent to supply a script or a key.
	maxSends = 8
)

// request is a call on its way through a Node.
type request struct {
	ctx      context.Context
	call     script.Call
	deadline time.Time
	done     func(Result, error)

	withSource bool // the server does not have the script cached
	redialed   bool
	first      tracedArg
	replies    int32
	result     Result
	err        error
}

func (r *request) abandoned(now time.Time) bool { return r.ctx.Err() != nil || now.After(r.deadline) }

// tracedArg records when and how often go-redis writes it. A borrowed client does not report its
// retries, and the time to get a connection should not count against a lease.
type tracedArg struct {
	text    string
	writes  atomic.Int32
	written atomic.Pointer[time.Time] // first in this round trip
}

// MarshalBinary implements [encoding.BinaryMarshaler].
func (a *tracedArg) MarshalBinary() ([]byte, error) {
	a.writes.Add(1)
	a.written.CompareAndSwap(nil, new(time.Now()))
	return []byte(a.text), nil
}

func (a *tracedArg) String() string { return a.text }

// send completes every request of a batch, and reports whether the server replied.
func (n *Node) send(batch []*request, timeout time.Duration) (replied bool) {
	ctx := context.Background()
	if len(batch) == 1 {
		ctx = batch[0].ctx // for the application's hooks
	}
	if n.replicas > 0 {
		timeout += replicaTimeout // so that a missing replica is not mistaken for a dead connection
	}
	ctx, cancel := n.detach(ctx, timeout)
	defer cancel()
	for sends := 1; len(batch) > 0; sends++ {
		n.roundTrip(ctx, batch)
		batch = slices.DeleteFunc(batch, func(r *request) bool {
			replied = replied || r.replies > 0
			if n.prepareRetry(r) && sends < maxSends && !r.abandoned(time.Now()) {
				return false
			}
			r.result.Stray = r.first.writes.Load() > r.replies
			r.done(r.result, n.explain(r.err))
			return true
		})
	}
	return replied
}

// prepareRetry reports whether r should be sent again at once, and adds what the server lacked.
func (n *Node) prepareRetry(r *request) bool {
	switch {
	case r.result.Status == script.Undeclared:
		r.call, r.err = r.call.Declare(r.result.ID), ErrTimeout // in case no time is left
	case HasCode(r.err, "NOSCRIPT"):
		r.withSource = true
	case n.checkConnection(r.err) && !r.redialed:
		r.redialed = true
	default:
		return false
	}
	return true
}

// roundTrip sends the batch on one connection. WAIT follows on the same connection, because it
// covers only that connection's writes.
func (n *Node) roundTrip(ctx context.Context, batch []*request) {
	sent := time.Now()
	confirm := n.replicas > 0 && slices.ContainsFunc(batch, func(r *request) bool { return r.call.Durable })
	if r := batch[0]; len(batch) == 1 && !confirm && !r.call.Asking {
		r.record(r.eval(ctx, n.client), sent, nil)
		return
	}
	pipe := n.client.Pipeline()
	cmds := make([]*redis.Cmd, len(batch))
	for i, r := range batch {
		if r.call.Asking {
			pipe.Do(ctx, "asking")
		}
		cmds[i] = r.eval(ctx, pipe)
	}
	var wait *redis.Cmd
	if confirm {
		wait = pipe.Do(ctx, "wait", n.replicas, replicaTimeout.Milliseconds())
	}
	_, err := pipe.Exec(ctx)
	for i, r := range batch {
		r.record(cmds[i], sent, err)
		if confirm && r.call.Durable && r.result.Status == script.OK {
			if confirmed, err := wait.Int(); confirmed < n.replicas {
				r.err = cmp.Or(err, ErrReplicas)
			}
		}
	}
}

func (r *request) eval(ctx context.Context, client redis.Scripter) *redis.Cmd {
	args := arguments(r.call)
	r.first.text, args[0] = r.call.Args[0], &r.first
	source, sha := r.call.Script()
	if r.withSource {
		return client.Eval(ctx, source, r.call.Keys, args...)
	}
	return client.EvalSha(ctx, sha, r.call.Keys, args...)
}

func (r *request) record(cmd *redis.Cmd, sent time.Time, batchErr error) {
	r.result, r.err = Result{Sent: sent}, cmd.Err()
	if written := r.first.written.Swap(nil); written != nil {
		r.result.Sent = *written
	}
	if r.err == nil && cmd.Val() == nil {
		r.err = batchErr // a hook failed the pipeline without marking its commands
	}
	if r.err == nil || IsReply(r.err) {
		r.replies++
	}
	if r.err == nil {
		r.result.Reply, r.err = script.ParseReply(cmd.Val())
	}
}

// Eval makes a call directly on a connection.
func Eval(ctx context.Context, conn redis.Scripter, call script.Call) (script.Reply, error) {
	source, _ := call.Script()
	value, err := conn.Eval(ctx, source, call.Keys, arguments(call)...).Result()
	if err != nil {
		return script.Reply{}, err
	}
	return script.ParseReply(value)
}

func arguments(call script.Call) []any {
	args := make([]any, len(call.Args))
	for i, arg := range call.Args {
		args[i] = arg
	}
	return args
}
