package login

import (
	"context"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// bareConn opens streams without the connection's interceptors, because etcd's own logs in for each
// stream (https://github.com/etcd-io/etcd/issues/15764). Its credentials, such as the token, apply.
type bareConn struct{ *grpc.ClientConn }

func (c bareConn) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	return bareStreamer()(ctx, desc, c.ClientConn, method, opts...)
}

// bareStreamer returns the function with which gRPC opens a stream after all interceptors. That
// function serves any connection, but only an interceptor is given it. So this sets up one, and never dials.
var bareStreamer = sync.OnceValue(func() (streamer grpc.Streamer) {
	capture := func(
		_ context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, next grpc.Streamer, _ ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		streamer = next
		return nil, context.Canceled
	}
	conn, err := grpc.NewClient("passthrough:///unused",
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStreamInterceptor(capture))
	if err != nil {
		panic("etcdbackend: gRPC has refused constant options: " + err.Error())
	}
	defer conn.Close()
	_, _ = conn.NewStream(context.Background(), &grpc.StreamDesc{}, "") // capture refuses it
	return streamer
})
