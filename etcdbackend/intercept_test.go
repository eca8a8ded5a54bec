package etcdbackend_test

import (
	"context"
	"io"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var errReplyLost = status.Error(codes.Unavailable, "reply lost")

// sender delivers an intercepted request. A test may call it any number of times, also later.
type sender func(context.Context) error

// intercept routes unary requests of type R through carry while on is set.
func intercept[R any](on *atomic.Bool, carry func(context.Context, R, sender) error) grpc.DialOption {
	return grpc.WithChainUnaryInterceptor(func(
		ctx context.Context, method string, req, reply any,
		cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
	) error {
		send := func(ctx context.Context) error { return invoke(ctx, method, req, reply, cc, opts...) }
		if typed, ok := req.(R); ok && on.Load() {
			return carry(ctx, typed, send)
		}
		return send(ctx)
	})
}

// hang stands for a request that is never answered.
func hang(ctx context.Context) error {
	<-ctx.Done()
	return status.FromContextError(ctx.Err()).Err()
}

// tap intercepts the streams of one method.
type tap[Req, Resp any] struct {
	opened atomic.Int32
	// send runs before each request on the nth stream, counted from 1. An error ends the stream.
	send func(ctx context.Context, n int32, req Req) error
	// recv may change each response.
	recv func(n int32, resp Resp)
}

type (
	keepaliveTap = tap[*pb.LeaseKeepAliveRequest, *pb.LeaseKeepAliveResponse]
	watchTap     = tap[*pb.WatchRequest, *pb.WatchResponse]
)

func (p *tap[Req, Resp]) on(name string) grpc.DialOption {
	return grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn,
		method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if desc.StreamName != name {
			return open(ctx, desc, cc, method, opts...)
		}
		ctx, cancel := context.WithCancel(ctx)
		stream, err := open(ctx, desc, cc, method, opts...)
		return &tappedStream[Req, Resp]{stream, p, p.opened.Add(1), cancel}, err
	})
}

type tappedStream[Req, Resp any] struct {
	grpc.ClientStream
	tap    *tap[Req, Resp]
	n      int32
	cancel context.CancelFunc
}

func (s *tappedStream[Req, Resp]) SendMsg(m any) error {
	if s.tap.send != nil && s.tap.send(s.Context(), s.n, m.(Req)) != nil {
		s.cancel()
		return io.EOF
	}
	return s.ClientStream.SendMsg(m)
}

func (s *tappedStream[Req, Resp]) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	if err == nil && s.tap.recv != nil {
		s.tap.recv(s.n, m.(Resp))
	}
	return err
}

// await blocks until event is closed or ctx ends.
func await(ctx context.Context, event <-chan struct{}) error {
	select {
	case <-event:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
