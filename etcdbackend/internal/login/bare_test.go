package login

import (
	"context"
	"net"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/locker/locker/internal/test/servertest"
)

// gRPC does not promise that one connection's streamer serves another.
func TestBareStreamReachesServerWithoutInterceptors(t *testing.T) {
	listener, server := bufconn.Listen(1<<16), grpc.NewServer()
	go func() { _ = server.Serve(listener) }()
	defer server.Stop()
	refuse := func(
		context.Context, *grpc.StreamDesc, *grpc.ClientConn, string, grpc.Streamer, ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		return nil, status.Error(codes.Aborted, "the interceptor was called")
	}
	conn, err := grpc.NewClient("passthrough:///server",
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStreamInterceptor(refuse))
	servertest.Must(t, err)
	defer conn.Close()

	stream, err := bareConn{conn}.NewStream(t.Context(), &grpc.StreamDesc{}, "/unknown/Method")
	servertest.Must(t, err)
	if err := stream.RecvMsg(nil); status.Code(err) != codes.Unimplemented {
		t.Errorf("got %v, want the server's reply that it lacks the method", err)
	}
}
