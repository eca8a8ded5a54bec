package keepalive

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/rpc"
)

// stalledAfter is how long a keepalive may go unanswered before its stream is replaced. It is just
// under the hedge delay, so that a hedged copy takes the new stream.
const stalledAfter = rpc.HedgeDelay * 9 / 10

var (
	errStreamClosed = fmt.Errorf("%w: keepalive stream closed", locker.ErrUnavailable)
	errOutOfOrder   = errors.New("keepalive replies arrived out of order; is the endpoint a proxy?")
)

// call is one keepalive.
type call struct {
	id     clientv3.LeaseID
	queued time.Time
	done   chan struct{} // closed after reply or err is set
	reply  Reply
	err    error
}

// stream is one LeaseKeepAlive stream. The server replies in the order of the requests.
type stream struct {
	cancel context.CancelFunc
	wake   chan struct{} // signals that unsent is not empty

	mu      sync.Mutex
	unsent  []clientv3.LeaseID
	pending []*call // unanswered calls, sent or not, oldest first
	term    uint64  // of the last reply
	retired bool    // takes no more calls
}

// offer queues c, unless the stream has failed or stalled.
func (s *stream) offer(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.pending) > 0 && time.Since(s.pending[0].queued) > stalledAfter {
		s.retire()
	}
	if s.retired {
		return false
	}
	c.queued = time.Now()
	s.unsent, s.pending = append(s.unsent, c.id), append(s.pending, c)
	select {
	case s.wake <- struct{}{}:
	default:
	}
	return true
}

func (s *stream) requireTerm(term uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.term != 0 && s.term < term {
		s.retire()
	}
}

// retire closes the stream once its calls are answered or have timed out. The caller holds s.mu.
func (s *stream) retire() {
	if len(s.pending) == 0 {
		s.cancel()
	} else if !s.retired {
		time.AfterFunc(rpc.Timeout, s.cancel)
	}
	s.retired = true
}

// run serves the stream until it ends, and then fails the calls that are left.
func (s *stream) run(ctx context.Context, client pb.LeaseClient) {
	var writer sync.WaitGroup
	defer writer.Wait()
	defer s.cancel()
	remote, err := client.LeaseKeepAlive(clientv3.WithRequireLeader(ctx))
	if err == nil {
		writer.Go(func() { s.write(ctx, remote) })
		err = s.read(remote)
	}
	if errors.Is(err, io.EOF) || status.Code(err) == codes.Canceled || ctx.Err() != nil {
		err = errStreamClosed
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.pending {
		c.err = rpctypes.Error(err)
		close(c.done)
	}
	s.pending, s.retired = nil, true
}

func (s *stream) write(ctx context.Context, remote pb.Lease_LeaseKeepAliveClient) {
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		s.mu.Lock()
		ids := s.unsent
		s.unsent = nil
		s.mu.Unlock()
		for _, id := range ids {
			if remote.Send(&pb.LeaseKeepAliveRequest{ID: int64(id)}) != nil {
				return // read receives the cause
			}
		}
	}
}

func (s *stream) read(remote pb.Lease_LeaseKeepAliveClient) error {
	for {
		resp, err := remote.Recv()
		if err != nil {
			return err
		}
		if err := s.deliver(resp); err != nil {
			return err
		}
	}
}

// deliver completes the oldest pending call.
func (s *stream) deliver(resp *pb.LeaseKeepAliveResponse) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if resp.TTL < 0 { // for an unknown lease, a member replies 0 and the proxy -1
		return ErrProxy
	}
	if len(s.pending) == 0 || int64(s.pending[0].id) != resp.ID {
		return errOutOfOrder
	}
	c := s.pending[0]
	s.pending, s.term = s.pending[1:], resp.GetHeader().GetRaftTerm()
	c.reply = Reply{Found: resp.TTL > 0, Term: s.term}
	close(c.done)
	if s.retired && len(s.pending) == 0 {
		s.cancel()
	}
	return nil
}
