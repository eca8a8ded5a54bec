// Package transport sends scripts and commands to one Redis server.
//
// go-redis does not interrupt a read when its context is canceled, so all I/O runs on goroutines
// that a Node owns, and callers wait for it or for their context.
package transport

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
)

const (
	// DefaultTimeout bounds a call whose context has no deadline.
	DefaultTimeout = 5 * time.Second
	// A batch runs until its latest caller's deadline, within these bounds.
	minTimeout, maxTimeout = time.Second, 30 * time.Second
	// slowReply is how long a server may be silent before it counts as not responding.
	slowReply = 500 * time.Millisecond
	// reserveDelay is how long DoWithReserve waits for a connection.
	reserveDelay = 250 * time.Millisecond
	// PoolSize is the default limit of connections: the batches, and a few for queries.
	PoolSize = maxBatches + 4
)

// Config describes the connections that a Node makes.
type Config struct {
	Redis     redis.Options
	NewClient func(*redis.Options) *redis.Client // nil means redis.NewClient
	Replicas  int                                // that must confirm a durable call
	Ordered   bool                               // prefer one connection, so calls rarely overtake
}

// At returns the configuration for another address.
func (c Config) At(addr string) Config {
	c.Redis.Addr, c.Redis.NodeAddress = addr, ""
	return c
}

// OnConnect returns a configuration that also runs check on every new connection.
func (c Config) OnConnect(check func(context.Context, *redis.Conn) error) Config {
	previous := c.Redis.OnConnect
	c.Redis.OnConnect = func(ctx context.Context, conn *redis.Conn) error {
		if previous != nil {
			if err := previous(ctx, conn); err != nil {
				return err
			}
		}
		return handshakeError(check(ctx, conn))
	}
	return c
}

// Node is a client for one server.
type Node struct {
	Addr string

	client   redis.UniversalClient
	dialer   *dialer // nil if the client is borrowed
	replicas int
	timeout  time.Duration // of a query, including a new connection
	gate     *backend.Gate
	queue    *batcher
}

// Dial returns a Node with its own connections, which it makes on demand. It keeps the address and
// credentials of cfg, and turns off retries and the features that share state between clients.
func Dial(cfg Config) *Node {
	opts := cfg.Redis
	opts.DialTimeout = cmp.Or(max(opts.DialTimeout, 0), DefaultTimeout)
	opts.PoolSize = cmp.Or(opts.PoolSize, PoolSize)
	opts.MinIdleConns, opts.PipelinePoolSize = 0, -1
	opts.MaxRetries, opts.DialerRetries = -1, 1
	opts.ContextTimeoutEnabled, opts.ReadTimeout, opts.WriteTimeout = true, maxTimeout, maxTimeout
	opts.Protocol, opts.DisableIdentity, opts.PushNotificationProcessor = 2, true, nil
	opts.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	opts.ClientSideCache, opts.ClientSideCacheConfig = nil, nil
	if opts.Dialer == nil {
		opts.Dialer = redis.NewDialer(&opts)
	}
	if cfg.NewClient == nil {
		cfg.NewClient = redis.NewClient
	}
	cfg.Redis = opts
	n := newNode(cfg)
	n.dialer = &dialer{dial: opts.Dialer, timeout: opts.DialTimeout, gate: n.gate}
	opts.Dialer = n.dialer.connect
	n.client = cfg.NewClient(&opts)
	return n
}

// Borrow returns a Node that uses the application's client, which cfg describes.
func Borrow(client redis.UniversalClient, cfg Config) *Node {
	n := newNode(cfg)
	n.client = client
	return n
}

func newNode(cfg Config) *Node {
	n := &Node{
		Addr:     cfg.Redis.Addr,
		replicas: cfg.Replicas,
		timeout:  max(DefaultTimeout, cfg.Redis.DialTimeout+time.Second),
		gate:     backend.NewGate(),
	}
	n.queue = newBatcher(n.gate, n.send, cfg.Redis.PoolSize, cfg.Ordered)
	return n
}

// Result is the outcome of a call.
type Result struct {
	script.Reply
	Sent time.Time // just before the call was last sent
	// Stray means that a copy of the call got no reply: it may have run, or may yet run.
	Stray bool
}

// Submit queues a call, and passes its outcome to done, which must not block. The call is not sent
// once ctx has ended or the deadline has passed.
func (n *Node) Submit(ctx context.Context, call script.Call, deadline time.Time, done func(Result, error)) {
	n.queue.add(&request{ctx: ctx, call: call, deadline: deadline, done: done})
}

// Do makes a call and waits for its outcome.
func (n *Node) Do(ctx context.Context, call script.Call) (Result, error) {
	done := make(chan outcome[Result], 1)
	n.Submit(ctx, call, n.deadline(ctx), func(res Result, err error) { done <- outcome[Result]{res, err} })
	return await(ctx, done)
}

// DoWithReserve is like Do, but also sends the call on reserve if n has no connection for it soon.
func (n *Node) DoWithReserve(ctx context.Context, call script.Call, reserve *Node) (Result, error) {
	done := make(chan outcome[Result], 2)
	r := &request{ctx: ctx, call: call, deadline: n.deadline(ctx)}
	r.done = func(res Result, err error) { done <- outcome[Result]{res, err} }
	n.queue.add(r)
	timer := time.AfterFunc(min(reserveDelay, time.Until(r.deadline)/2), func() {
		if r.first.written.Load() != nil {
			return // the server is slow, not the pool
		}
		if res, err := reserve.Do(ctx, call); err == nil {
			r.done(res, nil)
		}
	})
	res, err := await(ctx, done)
	timer.Stop()
	if isPoolFull(err) {
		return reserve.Do(ctx, call)
	}
	return res, err
}

func (n *Node) deadline(ctx context.Context) time.Time {
	if deadline, ok := ctx.Deadline(); ok {
		return deadline
	}
	return time.Now().Add(n.timeout)
}

// Query runs commands other than the lock scripts.
func Query[T any](ctx context.Context, n *Node, run func(context.Context, redis.UniversalClient) (T, error)) (T, error) {
	done := make(chan outcome[T], 1)
	started := ctx.Err() == nil && n.gate.Go(func(context.Context) {
		ctx, cancel := n.detach(ctx, n.timeout)
		defer cancel()
		value, err := run(ctx, n.client)
		if n.checkConnection(err) {
			value, err = run(ctx, n.client)
		}
		done <- outcome[T]{value, n.explain(err)}
	})
	if !started {
		done <- outcome[T]{err: errClosed}
	}
	return await(ctx, done)
}

type outcome[T any] struct {
	value T
	err   error
}

func await[T any](ctx context.Context, done <-chan outcome[T]) (zero T, _ error) {
	began := time.Now()
	select {
	case o := <-done:
		if o.err == nil || Ended(ctx) == nil {
			return o.value, o.err
		}
	case <-ctx.Done():
	}
	return zero, Abandoned(ctx, began)
}

// detach returns a context with the values of ctx that ends after timeout or with the Node.
func (n *Node) detach(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	stop := context.AfterFunc(n.gate.Context(), cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// checkConnection retires the pooled connections after an error that probably affects all of them.
// It reports whether a retry on a new connection is likely to succeed.
func (n *Node) checkConnection(err error) (retry bool) {
	if err == nil || n.dialer == nil {
		return false
	}
	if isBroken(err) || isTimeout(err) || HasCode(err, "READONLY") {
		n.dialer.retire()
	}
	return isBroken(err)
}

func (n *Node) explain(err error) error {
	switch {
	case err == nil:
		return nil
	case n.gate.Context().Err() != nil:
		return errClosed
	case errors.Is(err, redis.ErrClosed):
		return locker.ErrClosed // the application has closed its client
	case isTimeout(err):
		return ErrTimeout // must not match the caller's context error
	}
	return Explain(err)
}

// Subscribe opens a subscription on a connection of its own.
func (n *Node) Subscribe(ctx context.Context, channel string) *redis.PubSub {
	ctx, cancel := context.WithTimeout(ctx, n.timeout)
	defer cancel()
	return n.client.Subscribe(ctx, channel)
}

// Hung reports whether the server has left calls without a reply for over a second.
func (n *Node) Hung() bool { return n.queue.hung() }

// Close fails the pending calls and closes the Node's own connections.
// Calls in flight on a borrowed client are awaited.
func (n *Node) Close() {
	n.gate.Close()
	n.queue.close()
	if n.dialer != nil {
		_ = n.client.Close() // fails only for connections that the gate has closed first
	}
	n.gate.Wait()
}
