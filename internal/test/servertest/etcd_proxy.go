package servertest

import (
	"context"
	"net"
	"path/filepath"
	"strconv"
	"testing"
)

// EtcdProxy starts one of etcd's own proxies in front of target, for the duration of the test.
// The command is "grpc-proxy" or "gateway".
func EtcdProxy(tb testing.TB, target *Server, command string, flags ...string) *Server {
	tb.Helper()
	api := etcdAPI{scheme: "http"}
	k := kind{name: "etcd"}
	k.prepare = func(dir string, port int) ([]string, error) {
		api.addr = net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
		program, err := etcdProgram()
		args := []string{program, command, "start", "--endpoints", target.Addr, "--listen-addr", api.addr}
		if command == "grpc-proxy" { // it dials its advertised address
			args = append(args, "--data-dir", filepath.Join(dir, "data"), "--advertise-client-url", api.addr)
		}
		return append(args, flags...), err
	}
	k.ready = func(ctx context.Context, _ string) error { return api.healthy(ctx) }
	proxy := use(tb, "etcd", func(ctx context.Context) (*Server, error) { return start(ctx, k) })
	proxy.URL = "etcd://" + proxy.Addr
	return proxy
}
