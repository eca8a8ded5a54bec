package servertest

import (
	"context"
	"net"
)

// Remote controls a private server that this package does not run, such as a container. Its methods
// match those of Server, and are called one at a time.
type Remote interface {
	Pause(context.Context) error
	Resume(context.Context) error
	Crash(context.Context) error
	Wipe(context.Context) error
	Restart(context.Context) error
	Kill(context.Context) error
	Start(context.Context) error
	Down() bool // reports whether it is paused or killed
	Log() string
	Stop() error
}

// NewRemote returns a Server for a running remote server. The name is its type, as in
// LOCKER_TEST_REQUIRE.
func NewRemote(name, rawURL, addr string, remote Remote) *Server {
	return &Server{URL: rawURL, Addr: addr, kind: kind{name: name}, remote: remote}
}

// RedisServes returns nil if a Redis without a password is ready at addr.
func RedisServes(ctx context.Context, addr string) error { return pingRedis(ctx, "tcp", addr, "") }

// SentinelServes returns nil if a Sentinel without a password is ready at addr. It also shortens the
// Sentinel's timers.
func SentinelServes(ctx context.Context, addr string) error {
	return sentinelServes(ctx, "tcp", addr, "")
}

// EtcdServes returns nil if an etcd is ready at addr and has a leader.
func EtcdServes(ctx context.Context, addr string) error {
	return (&etcdAPI{scheme: "http", addr: addr}).healthy(ctx)
}

// PostgresServes returns nil if a PostgreSQL is ready at addr.
func PostgresServes(ctx context.Context, addr string) error {
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		return err
	}
	return pingPostgres(ctx, host, port)
}
