// Package keepalive sends single lease keepalives over a shared stream.
//
// The client library has no equivalent. Its KeepAlive hides when a request was sent, which a safe
// deadline depends on. Its KeepAliveOnce opens a stream per call, and each stream costs a password
// check on a server with authentication.
package keepalive

import (
	"context"
	"errors"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
)

// ErrProxy means that keepalives are answered by etcd's grpc-proxy.
var ErrProxy = errors.New("etcd grpc-proxy is not supported: it renews leases on its own " +
	"schedule, so lock deadlines would be unsafe; connect to the members directly, " +
	"or through etcd gateway or a TCP load balancer")

// Reply is the server's reply to a keepalive.
type Reply struct {
	// Found is false if the lease has ended, or if the leader has not applied its grant yet.
	Found bool
	// Term is the Raft term of the member that replied, read before the lease was renewed.
	Term uint64
}

// Sender sends keepalives. It replaces its stream when that fails or stalls, and gRPC then picks
// the next member.
type Sender struct {
	client pb.LeaseClient
	gate   *backend.Gate

	mu      sync.Mutex
	current *stream // nil before the first keepalive
}

// NewSender returns a Sender whose streams end when gate closes.
func NewSender(client pb.LeaseClient, gate *backend.Gate) *Sender {
	return &Sender{client: client, gate: gate}
}

// Send renews a lease once.
func (s *Sender) Send(ctx context.Context, id clientv3.LeaseID) (Reply, error) {
	reply, err := s.send(ctx, id)
	if staleToken(err) {
		// A stream keeps the auth token that it was opened with. The next one logs in again.
		return s.send(ctx, id)
	}
	return reply, err
}

func staleToken(err error) bool {
	return errors.Is(err, rpctypes.ErrInvalidAuthToken) ||
		errors.Is(err, rpctypes.ErrAuthOldRevision) ||
		errors.Is(err, rpctypes.ErrUserEmpty)
}

func (s *Sender) send(ctx context.Context, id clientv3.LeaseID) (Reply, error) {
	c := &call{id: id, done: make(chan struct{})}
	if err := s.enqueue(c); err != nil {
		return Reply{}, err
	}
	select {
	case <-c.done:
		return c.reply, c.err
	case <-ctx.Done():
		return Reply{}, ctx.Err()
	}
}

func (s *Sender) enqueue(c *call) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil && s.current.offer(c) {
		return nil
	}
	ctx, cancel := context.WithCancel(s.gate.Context())
	next := &stream{cancel: cancel, wake: make(chan struct{}, 1)}
	next.offer(c)
	if !s.gate.Go(func(context.Context) { next.run(ctx, s.client) }) {
		cancel()
		return locker.ErrClosed
	}
	s.current = next
	return nil
}

// RequireTerm stops using the stream if its last reply came from before the given Raft term.
// Its member may be partitioned from the new leader.
func (s *Sender) RequireTerm(term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil {
		s.current.requireTerm(term)
	}
}
