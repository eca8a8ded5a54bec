package etcdbackend

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"
	"unicode"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/keepalive"
	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/login"
	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/etcdbackend/internal/watch"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/clock"
)

var (
	_ locker.Locker    = (*Backend)(nil)
	_ locker.Inspector = (*Backend)(nil)
	_ locker.Lister    = (*Backend)(nil)
	_ locker.Breaker   = (*Backend)(nil)
	_ locker.Reviewer  = (*Backend)(nil)

	_ locker.BatchExtender  = (*Backend)(nil)
	_ locker.BatchInspector = (*Backend)(nil)
)

// DefaultPrefix is the default of [Options].Prefix.
const DefaultPrefix = "locker/"

const (
	name            = "etcd"
	maxPrefixLength = 256
	// expiryDelay is how long a lock can outlast its TTL. The leader looks for expired leases
	// twice a second, and revokes them through Raft.
	expiryDelay = 1500 * time.Millisecond
)

// Options configures a Backend. The zero value is ready to use.
type Options struct {
	// Prefix starts every key. End it with a slash, so that it is not a prefix of another
	// application's. The default is DefaultPrefix.
	Prefix string
	// Logger receives a warning if an endpoint refuses the connection or does not reply within a second.
	// The warning can come after New has returned. Nil means [slog.Default].
	Logger *slog.Logger
}

// Backend is a [locker.Locker] on etcd.
type Backend struct {
	client      *clientv3.Client
	closeClient func() error // nil if the client belongs to the caller
	id          string       // addresses break markers to this Backend
	minTTL      time.Duration
	opened      time.Time

	gate     *backend.Gate
	conn     *rpc.Conn
	token    *login.Token
	leases   *lease.Pool
	queues   *queue.Store
	watcher  *watch.Watcher
	requests requestTable
	outages  *outage.Tracker

	relocations relocations

	markersOnce, closeOnce sync.Once
}

// New returns a Backend that uses client. Closing the Backend leaves the client open. The client
// may use etcd's namespace package.
//
// Set the client's DialKeepAliveTime, for example to 10 s, so that it detects dead connections.
// Do not give it an interceptor that retries writes: a repeated release looks like a lost lock.
// If it has a password, keepalives bypass its stream interceptors, unless they fail without them.
//
// New fails if no server is reachable, if the endpoints belong to different clusters, if the user
// cannot write under the prefix, if the endpoint is etcd's grpc-proxy, or if the client is the
// in-process client of an embedded server.
func New(ctx context.Context, client *clientv3.Client, opts Options) (*Backend, error) {
	b, err := newBackend(ctx, client, opts, clock.System())
	return b, wrap(ctx, "open", "", err)
}

func newBackend(ctx context.Context, client *clientv3.Client, opts Options, clk clock.Clock) (*Backend, error) {
	switch {
	case client == nil:
		return nil, errors.New("the client is nil")
	case client.ActiveConnection() == nil:
		return nil, errors.New("the client has no gRPC connection; " +
			"for an embedded etcd, pass its client URL to clientv3.New")
	case len(opts.Prefix) > maxPrefixLength:
		return nil, fmt.Errorf("the prefix is longer than %d bytes", maxPrefixLength)
	case strings.ContainsFunc(opts.Prefix, unicode.IsControl):
		return nil, errors.New("the prefix contains control characters")
	}
	conn, err := rpc.NewConn(client)
	if err != nil {
		return nil, err
	}
	gate := backend.NewGate()
	token := login.NewToken(client, gate)
	conn.Token = token
	b := &Backend{
		client:  client,
		id:      rand.Text()[:16], // 80 bits
		opened:  time.Now(),
		gate:    gate,
		token:   token,
		conn:    conn,
		leases:  lease.NewPool(pb.NewLeaseClient(token.Conn()), token, conn, clk),
		queues:  queue.NewStore(client, conn, cmp.Or(strings.Clone(opts.Prefix), DefaultPrefix)),
		watcher: watch.New(client),
	}
	b.outages = &outage.Tracker{Gate: b.gate, Probe: b.probe}
	if err := b.checkServer(withoutMetadata(ctx), cmp.Or(opts.Logger, slog.Default())); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

// checkServer fails if locks cannot work on the server, and sets b.minTTL.
func (b *Backend) checkServer(ctx context.Context, logger *slog.Logger) error {
	if err := b.conn.Connect(ctx); err != nil {
		return err
	}
	warn := func(failed []string) {
		logger.WarnContext(ctx, "some etcd endpoints did not reply, so the others are used",
			"backend", name, "endpoints", strings.Join(failed, ","))
	}
	if err := b.conn.Survey(ctx, warn); err != nil {
		return err
	}
	var proxyErr, accessErr, leaseErr error
	var checks sync.WaitGroup
	checks.Go(func() { proxyErr = b.refuseProxy(ctx) })
	checks.Go(func() { accessErr = b.queues.Probe(ctx) })
	checks.Go(func() { b.minTTL, leaseErr = b.leases.MinTTL(ctx) })
	checks.Wait()
	if b.conn.Mixed() != nil { // that endpoint has replied after the survey
		return rpc.ErrMixed
	}
	return cmp.Or(proxyErr, accessErr, leaseErr)
}

// refuseProxy detects etcd's grpc-proxy in two ways. By default the proxy lists itself as a member
// without an ID. If it forwards the list instead, its reply for an unknown lease gives it away.
func (b *Backend) refuseProxy(ctx context.Context) error {
	members, err := b.members(ctx)
	if errors.Is(err, locker.ErrUnavailable) { // any other error only hides the list
		return err
	}
	if len(members) > 0 && members[0].ID == 0 {
		return keepalive.ErrProxy
	}
	return b.firstKeepalive(ctx)
}

// firstKeepalive renews an unknown lease. If that is refused, it tries with the application's
// interceptors, because a gateway may require a header that one of them adds.
func (b *Backend) firstKeepalive(ctx context.Context) error {
	_, err := b.leases.KeepAlive(ctx, clientv3.NoLease)
	refused := err != nil && !errors.Is(err, locker.ErrUnavailable)
	if refused && b.token.UseInterceptors() {
		_, err = b.leases.KeepAlive(ctx, clientv3.NoLease)
	}
	return err
}

func (b *Backend) members(ctx context.Context) ([]*pb.Member, error) {
	r := rpc.Do(ctx, b.conn.Reads, func(ctx context.Context) (*pb.MemberListResponse, error) {
		resp, err := pb.NewClusterClient(b.client.ActiveConnection()).MemberList(ctx, &pb.MemberListRequest{})
		return resp, b.conn.Verify(resp.GetHeader(), err)
	})
	return r.Reply.GetMembers(), r.Err
}

// Capabilities implements [locker.Locker].
func (b *Backend) Capabilities() locker.Capabilities {
	return locker.Capabilities{
		Backend:     name,
		MinTTL:      b.minTTL,
		Granularity: time.Second,
		Expiry:      expiryDelay,
		EarlyFree:   locker.EarlyFreeFailover, // a frozen leader; see the package documentation
		Fair:        true,
		Notifies:    true,
		Fencing:     locker.FencingFailover,
		ReportsLoss: true,
		Labels:      true,
		Shared:      true,
	}
}

// Close implements [locker.Locker]. It removes this Backend's waiters from their queues, and leaves
// held locks to expire, including those that a failed Transfer may have received.
func (b *Backend) Close() (err error) {
	b.closeOnce.Do(func() {
		b.gate.Close()
		b.gate.Wait()
		for _, r := range b.requests.all() {
			if r.lease != nil && !r.mayGuardWork() {
				b.discardLeases(r)
			}
		}
		b.leases.Close()
		b.conn.Close()
		if b.closeClient != nil {
			err = b.closeClient()
		}
	})
	return err
}

// do runs the body of an exported method. Close cancels it and waits for it.
func (b *Backend) do(ctx context.Context, op, key string, body func(context.Context) error) error {
	inner, leave, err := b.gate.Enter(withoutMetadata(ctx))
	if err == nil {
		defer leave()
		err = body(inner)
	}
	return b.result(ctx, op, key, err)
}

// doNew is like do for an acquire or an inspection. In a known outage it does not wait for a connection.
func (b *Backend) doNew(ctx context.Context, op, key string, body func(context.Context) error) error {
	return b.do(ctx, op, key, func(ctx context.Context) error {
		return b.outages.Do(ctx, func(ctx context.Context) error {
			if outage.Known(ctx) {
				if err := b.conn.Redial(ctx); err != nil {
					return backend.Refused(err)
				}
			}
			return body(ctx)
		})
	})
}

// probe is the Probe of b.outages.
func (b *Backend) probe(ctx context.Context) error {
	_ = b.conn.Redial(ctx) // the read waits for the connection, and reports why there is none
	_, _, err := b.queues.Holders(ctx, outage.ProbeKey)
	return err
}

// result turns err into the error of an exported method.
func (b *Backend) result(ctx context.Context, op, key string, err error) error {
	if err != nil && b.gate.Context().Err() != nil {
		return locker.ErrClosed
	}
	return wrap(ctx, op, key, err)
}

// wrap turns err into the error of an exported function.
func wrap(ctx context.Context, op, key string, err error) error {
	// A full database is an outage. It is marked only here, so that rpc.Retry does not repeat the write.
	if errors.Is(err, rpctypes.ErrNoSpace) {
		err = backend.Unavailable(err)
	}
	err = backend.Wrap(name, op, key, err)
	if failure, ok := errors.AsType[*locker.Error](err); ok {
		failure.Err = backend.Interrupted(ctx, rpc.Explain(failure.Err))
	}
	return err
}

// withoutMetadata drops gRPC metadata that the caller meant for other servers. etcd would take an
// authorization header for its own token.
func withoutMetadata(ctx context.Context) context.Context {
	if _, ok := metadata.FromOutgoingContext(ctx); ok {
		return metadata.NewOutgoingContext(ctx, metadata.MD{})
	}
	return ctx
}
