// Package keepalive sends lease keepalives over a pool of streams.
//
// The client library has no equivalent. Its KeepAlive hides when a request was sent, which a safe
// deadline depends on. Its KeepAliveOnce opens a stream per call, and each stream costs a login if
// the client has a password.
package keepalive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/login"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
)

const (
	// PerStream is the most keepalives to pass to one Send. A follower forwards those of one stream
	// to the leader one at a time, so a long pipeline would cost a round trip for each.
	// But a server or a proxy may allow only 100 streams.
	PerStream = 16
	// maxIdle is the number of unused streams that a Sender keeps. It covers both lanes.
	maxIdle = 80
	// maxOpening limits the streams being opened. At the server's limit, the other callers wait for an idle one.
	maxOpening = 2
	// maxLearners is how often in a row the balancer may pick a learner before Send gives up.
	maxLearners = 32
)

// ErrProxy means that keepalives are answered by etcd's grpc-proxy.
var ErrProxy = errors.New("etcd grpc-proxy is not supported: it renews leases on its own " +
	"schedule, so lock deadlines would be unsafe; connect to the members directly, " +
	"or through etcd gateway or a TCP load balancer")

var (
	errStreamClosed = fmt.Errorf("%w: keepalive stream closed", locker.ErrUnavailable)
	errOutOfOrder   = errors.New("keepalive replies arrived out of order; is the endpoint a proxy?")
)

// Reply is the server's reply to a keepalive.
type Reply struct {
	// Found is false if the lease has ended, or if the leader has not applied its grant yet.
	Found bool
	// Term is the Raft term of the member that replied, read before the lease was renewed.
	Term uint64
	// Err is set if the server has refused this lease alone.
	Err error
}

// Sender sends keepalives. Each Send has a stream to itself.
type Sender struct {
	lifetime context.Context
	token    *login.Token
	conn     *rpc.Conn
	idle     chan *stream
	opening  chan struct{}    // semaphore
	denied   backend.Finished // leases that the user recently could not renew

	mu      sync.Mutex
	term    uint64          // the highest that was observed, or 0
	streams context.Context // of the streams that were opened in that term
	endTerm context.CancelFunc
}

type stream struct {
	pb.Lease_LeaseKeepAliveClient
	close context.CancelFunc
}

// NewSender returns a Sender whose streams end with lifetime.
func NewSender(lifetime context.Context, token *login.Token, conn *rpc.Conn) *Sender {
	s := &Sender{
		lifetime: lifetime, token: token, conn: conn,
		idle: make(chan *stream, maxIdle), opening: make(chan struct{}, maxOpening),
	}
	s.streams, s.endTerm = context.WithCancel(lifetime)
	return s
}

// ObserveTerm closes all streams if the term shows that there was an election. A follower that has
// forwarded a keepalive to a silent leader would otherwise wait 7 s for it, and keep its place.
func (s *Sender) ObserveTerm(term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term != 0 && term > s.term {
		s.endTerm()
		s.Reset()
		s.streams, s.endTerm = context.WithCancel(s.lifetime)
	}
	s.term = max(s.term, term)
}

// Term returns the highest term that was observed.
func (s *Sender) Term() uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.term
}

// ForgetTerm drops a term of a cluster that has been rebuilt. It would hide the new cluster's elections.
func (s *Sender) ForgetTerm(term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term == term {
		s.term = 0
	}
}

// sendAll renews the leases on one stream. If an idle stream fails, it tries a new one. With an error
// it returns the replies that came before.
func (s *Sender) sendAll(ctx context.Context, ids []clientv3.LeaseID) ([]Reply, error) {
	if rpc.CopyOf(ctx).Hedge { // the idle streams may all lead to the frozen member
		return s.sendOnNew(ctx, ids, func() {})
	}
	reusable := s.idle // nil once an idle stream has failed
	for {
		// Prefer an idle stream. Without one, take whichever comes first: one, or permission to open one.
		var idle *stream
		select {
		case idle = <-reusable:
		default:
			select {
			case idle = <-reusable:
			case s.opening <- struct{}{}:
				return s.sendOnNew(ctx, ids, func() { <-s.opening })
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		replies, err := s.exchange(ctx, idle, ids)
		answered := err == nil || isDenied(err)
		if answered || ctx.Err() != nil {
			return replies, err
		}
		s.Reset() // the others have probably broken too, or have the same expired auth token
		reusable = nil
	}
}

// sendOnNew is sendAll on a new stream. It calls opened once the first stream is open.
func (s *Sender) sendOnNew(ctx context.Context, ids []clientv3.LeaseID, opened func()) (replies []Reply, err error) {
	loggedIn := false
	for i := range maxLearners {
		var st *stream
		st, err = s.open(ctx)
		if i == 0 {
			opened()
		}
		if err == nil {
			replies, err = s.exchange(ctx, st, ids)
		}
		switch {
		case errors.Is(err, rpc.ErrLearner): // the client library takes only unary requests past a learner
		case s.token.Refused(err) && !loggedIn:
			if err := s.token.Replace(ctx); err != nil {
				return nil, streamError(err)
			}
			loggedIn = true
		default:
			return replies, err
		}
	}
	return replies, err
}

func (s *Sender) open(ctx context.Context) (*stream, error) {
	s.mu.Lock()
	lifetime, cancel := context.WithCancel(s.streams)
	s.mu.Unlock()
	defer context.AfterFunc(ctx, cancel)()
	remote, err := s.token.OpenKeepalives(clientv3.WithRequireLeader(lifetime))
	if err != nil {
		cancel()
		return nil, streamError(err)
	}
	return &stream{remote, cancel}, nil
}

// exchange sends the keepalives and reads their replies. It then keeps st for reuse, or closes it.
func (s *Sender) exchange(ctx context.Context, st *stream, ids []clientv3.LeaseID) ([]Reply, error) {
	stop := context.AfterFunc(ctx, st.close)
	replies, err := s.roundTrip(st, ids, rpc.CopyOf(ctx))
	stillOpen := stop()
	if stillOpen && err == nil {
		for _, reply := range replies { // none if all callers have left the batch
			s.ObserveTerm(reply.Term)
		}
		select {
		case s.idle <- st:
			return replies, nil
		default:
		}
	}
	st.close()
	return replies, streamError(err)
}

func (s *Sender) roundTrip(st *stream, ids []clientv3.LeaseID, request *rpc.Copy) ([]Reply, error) {
	for _, id := range ids {
		if st.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) != nil {
			break // Recv returns the cause
		}
	}
	replies := make([]Reply, len(ids))
	for i, id := range ids {
		resp, err := st.Recv()
		switch err := s.conn.Verify(resp.GetHeader(), err); {
		case err != nil:
			return replies[:i], err
		case resp.TTL < 0: // for an unknown lease, a member replies 0 and the proxy -1
			return nil, ErrProxy
		case resp.ID != int64(id):
			return nil, errOutOfOrder
		}
		request.Responding()
		replies[i] = Reply{Found: resp.TTL > 0, Term: resp.GetHeader().GetRaftTerm()}
	}
	return replies, nil
}

func streamError(err error) error {
	canceled := errors.Is(err, context.Canceled) || status.Code(err) == codes.Canceled
	if canceled || errors.Is(err, io.EOF) {
		return errStreamClosed
	}
	return rpctypes.Error(err)
}

// Reset closes the idle streams. gRPC picks a member anew for each new one.
func (s *Sender) Reset() {
	for {
		select {
		case st := <-s.idle:
			st.close()
		default:
			return
		}
	}
}
