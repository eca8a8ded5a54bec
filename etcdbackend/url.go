package etcdbackend

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend/internal/login"
	"github.com/locker/locker/etcdbackend/internal/rpc"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
)

const (
	defaultPort = "2379"
	// defaultDialTimeout leaves time for a lost SYN to be sent again.
	defaultDialTimeout = 3 * time.Second
	// grpcPingTimeout only backs up the shorter limit of rpc.Dialer.
	grpcPingTimeout = time.Minute
	// windowSize fixes the flow-control windows. To size them itself, gRPC pings after each reply.
	windowSize = 1 << 20
)

// redialBackoff has gRPC's default growth and jitter. Its delays are far shorter than the defaults of
// a second to two minutes, so that a member is used again before locks expire.
var redialBackoff = backoff.Config{
	BaseDelay:  50 * time.Millisecond,
	MaxDelay:   time.Second,
	Multiplier: 1.6,
	Jitter:     0.2,
}

func init() {
	backend.Register("etcd", openWithAdvice)
	backend.Register("etcds", openWithAdvice)
}

// openWithAdvice is open with the advice that applies only until a URL has worked once.
func openWithAdvice(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	l, err := open(ctx, cfg)
	failure, ok := errors.AsType[*locker.Error](err)
	secure := cfg.URL.Scheme == "etcds"
	switch {
	case !ok:
	case rpc.ClosedByServer(err) && !secure:
		failure.Err = fmt.Errorf("%w (use etcds:// for a server with TLS)", failure.Err)
	case rpc.Silent(err) && secure:
		failure.Err = fmt.Errorf("%w (if etcd is healthy, the TLS handshake failed because the host or port is wrong)", failure.Err)
	case rpc.Silent(err):
		failure.Err = fmt.Errorf("%w (if etcd is healthy, there was no gRPC greeting because the host or port is wrong)", failure.Err)
	}
	return l, err
}

// open returns a Backend that owns its client.
func open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	dialer := &rpc.Dialer{Dial: cfg.Dial}
	cfg.Dial = dialer.DialContext
	config, err := clientConfig(cfg)
	if err != nil {
		return nil, wrap(ctx, "open", "", err)
	}
	config.Logger = zapLogger(cfg.Logger)
	client, err := newClient(ctx, config)
	if err != nil {
		return nil, wrap(ctx, "open", "", err)
	}
	stopLogins := login.Share(client)
	closeClient := func() error {
		defer stopLogins()
		return client.Close()
	}
	opts := Options{Logger: cfg.Logger}
	if path := strings.Trim(cfg.URL.Path, "/"); path != "" {
		opts.Prefix = path + "/"
	}
	b, err := New(ctx, client, opts)
	if err != nil {
		_ = closeClient()
		return nil, err
	}
	b.closeClient = closeClient
	b.conn.Supervise(dialer)
	return b, nil
}

// newClient creates a client, which logs in if config has a user. ctx bounds only the login.
func newClient(ctx context.Context, config clientv3.Config) (*clientv3.Client, error) {
	lifetime, cancel := context.WithCancel(context.Background())
	defer context.AfterFunc(ctx, cancel)()
	client, err := login.NewClient(lifetime, config)
	if !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled) {
		return client, rpc.Classify(err)
	}
	// A login that times out hides the cause, such as a bad certificate. Connect without one.
	config.Context = lifetime
	config.Username = ""
	config.Password = ""
	client, err = clientv3.New(config)
	if err != nil {
		return nil, err
	}
	defer client.Close()
	conn, err := rpc.NewConn(client)
	if err != nil {
		return nil, err
	}
	if err := conn.Connect(ctx); err != nil {
		return nil, err
	}
	return nil, login.ErrNoReply
}

// clientConfig translates the URL's hosts, credentials and parameters.
func clientConfig(cfg locker.Config) (config clientv3.Config, err error) {
	password, hasPassword := cfg.URL.User.Password()
	config = clientv3.Config{
		Endpoints:            urlparam.Addrs(cfg.URL, defaultPort),
		Username:             cfg.URL.User.Username(),
		Password:             password,
		DialTimeout:          defaultDialTimeout,
		DialKeepAliveTime:    rpc.PingInterval,
		DialKeepAliveTimeout: grpcPingTimeout,
	}
	var secure urlparam.TLS
	params := urlparam.Set{"dial_timeout": urlparam.Duration(&config.DialTimeout)}
	secure.AddTo(params)
	if err := params.Parse(cfg.URL.Query()); err != nil {
		return config, err
	}
	config.DialOptions = dialOptions(cfg, config.DialTimeout)
	if secure.ServerName != "" { // gRPC verifies the authority, not tls.Config.ServerName
		config.DialOptions = append(config.DialOptions, grpc.WithAuthority(secure.ServerName))
	}
	switch {
	case config.Username != "" && password == "":
		err = errors.New("the URL has a user without a password; use etcd://user:password@host")
	case config.Username == "" && hasPassword:
		err = errors.New("the URL has a password without a user; use etcd://user:password@host")
	case cfg.URL.Scheme == "etcds":
		err = useTLS(&config, secure)
	case secure != urlparam.TLS{}:
		err = errors.New("TLS parameters require the scheme etcds://")
	}
	return config, err
}

func dialOptions(cfg locker.Config, timeout time.Duration) []grpc.DialOption {
	return []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			ctx, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			return cfg.Dial(ctx, "tcp", addr)
		}),
		grpc.WithIdleTimeout(0), // by default gRPC disconnects after 30 minutes, and a new connection may be refused
		grpc.WithStaticStreamWindowSize(windowSize),
		grpc.WithStaticConnWindowSize(windowSize),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           redialBackoff,
			MinConnectTimeout: timeout,
		}),
	}
}
