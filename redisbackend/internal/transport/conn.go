package transport

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// goRedisIdleTime is the ConnMaxIdleTime that go-redis gives a client which sets none.
const goRedisIdleTime = 30 * time.Minute

// conn is a go-redis client on one socket, or the application's client.
//
// The Node dials the socket itself and never lets go-redis replace it. So every connection has
// passed Config.Check, Close can interrupt it, and a server is used as soon as it is back: after
// failed dials, go-redis would log to stderr and dial only once a second.
type conn struct {
	node   *Node
	client redis.UniversalClient
	closer func()       // nil for the application's client
	dials  atomic.Int32 // by go-redis
	opened time.Time    // before the dial
}

// spent reports whether go-redis has asked for another socket, because this one was closed or too
// old. It has then not sent the request.
func (c *conn) spent() bool { return c.dials.Load() > 1 }

func (c *conn) close() {
	if c.closer != nil {
		c.closer()
	}
}

// connect returns a connection that is ready for requests. No caller's context limits it.
func (n *Node) connect() (link, error) {
	if n.borrowed != nil {
		return &conn{node: n, client: n.borrowed}, nil
	}
	ctx, cancel := context.WithTimeout(n.gate.Context(), n.connectTimeout())
	defer cancel()
	l, err := n.handshake(ctx)
	if isBroken(err) || isPassing(err) {
		l, err = n.handshake(ctx)
	}
	return l, err
}

// handshake makes a connection and checks it.
func (n *Node) handshake(ctx context.Context) (link, error) {
	c, client, err := n.dial(ctx)
	if err != nil {
		return nil, err
	}
	if n.cfg.Check != nil {
		err = n.cfg.Check(ctx, client)
	} else {
		err = client.Ping(ctx).Err()
	}
	if err != nil {
		c.close()
		return nil, n.explain(err)
	}
	return c, nil
}

// dial keeps the address and the credentials of the configuration, and turns off retries and the
// features that share state between clients.
func (n *Node) dial(ctx context.Context) (*conn, *redis.Client, error) {
	opts := n.cfg.Redis
	// One socket.
	opts.PoolSize = 1
	opts.MinIdleConns = 0
	opts.PipelinePoolSize = -1

	// A new connection may be refused, so an idle one is kept unless the application has set a limit.
	if opts.ConnMaxIdleTime == 0 || opts.ConnMaxIdleTime == goRedisIdleTime {
		opts.ConnMaxIdleTime = -1
	}

	// No retries, and no timeout but the context's.
	opts.MaxRetries = -1
	opts.DialerRetries = 1
	opts.ContextTimeoutEnabled = true
	opts.ReadTimeout = -1
	opts.WriteTimeout = -1

	// Plain RESP2, without notifications or caching.
	opts.Protocol = 2
	opts.DisableIdentity = true
	opts.PushNotificationProcessor = nil
	opts.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	opts.ClientSideCache = nil
	opts.ClientSideCacheConfig = nil

	newClient := n.cfg.NewClient
	if newClient == nil {
		newClient = redis.NewClient
	}
	client := newClient(&opts)
	opened := time.Now()
	socket, err := dialSocket(ctx, client.Options()) // NewClient may have changed the address or added TLS
	if err != nil {
		_ = client.Close() // it has no connection
		err = n.explain(err)
		if !isTLSFailure(err) {
			err = backend.Unavailable(err)
		}
		return nil, nil, err
	}
	stop := context.AfterFunc(n.gate.Context(), func() { _ = socket.Close() })
	c := &conn{node: n, client: client, opened: opened, closer: func() {
		stop()
		_, _ = socket.Close(), client.Close() // whichever comes second fails
	}}
	client.AddHook(dialHook(func(context.Context, string, string) (net.Conn, error) {
		dials := c.dials.Add(1)
		if dials > 1 {
			_ = socket.Close() // so that the command fails unsent; see spent
		}
		return socket, nil
	}))
	return c, client, nil
}

func dialSocket(ctx context.Context, opts *redis.Options) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, opts.DialTimeout)
	defer cancel()
	return opts.Dialer(ctx, opts.Network, opts.Addr)
}

// dialHook is a [redis.Hook] that replaces the client's dialer.
type dialHook redis.DialHook

func (h dialHook) DialHook(redis.DialHook) redis.DialHook { return redis.DialHook(h) }

func (dialHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (dialHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

// Subscription is a subscription on a connection of its own.
type Subscription struct {
	*redis.PubSub
	conn *conn
}

// Close ends the subscription.
func (s Subscription) Close() {
	s.conn.close()
	_ = s.PubSub.Close()
}

// Subscribe requests a subscription. The server's reply is the first message.
func (n *Node) Subscribe(ctx context.Context, channel string) (_ Subscription, err error) {
	ctx, cancel := n.limit(ctx, n.connectTimeout())
	defer cancel()
	c := &conn{client: n.borrowed}
	if n.borrowed == nil {
		c, _, err = n.dial(ctx)
		if err != nil {
			return Subscription{}, err
		}
	}
	defer context.AfterFunc(ctx, c.close)() // interrupts the handshake
	s := Subscription{c.client.Subscribe(ctx), c}
	if err := s.Subscribe(ctx, channel); err != nil {
		s.Close()
		return Subscription{}, n.explain(err)
	}
	return s, nil
}

// limit returns a context that also ends after timeout or with the Node.
func (n *Node) limit(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	stop := context.AfterFunc(n.gate.Context(), cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

// explain is [Explain] for an error on one of n's connections.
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
