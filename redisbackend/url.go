package redisbackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
	"github.com/locker/locker/redisbackend/internal/topology"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// kind is the topology that a URL names.
type kind int

const (
	kindSingle kind = iota
	kindUnix
	kindSentinel
	kindCluster
	kindRedlock
)

// scheme is a URL scheme and its variant with TLS.
type scheme struct {
	plain, secure string
	kind          kind
}

func init() {
	for _, s := range []scheme{
		{"redis", "rediss", kindSingle},
		{"valkey", "valkeys", kindSingle},
		{"redis+unix", "", kindUnix},
		{"redis+sentinel", "rediss+sentinel", kindSentinel},
		{"redis+cluster", "rediss+cluster", kindCluster},
		{"redlock", "redlocks", kindRedlock},
	} {
		backend.Register(s.plain, s.open)
		if s.secure != "" {
			backend.Register(s.secure, s.open)
		}
	}
}

const (
	// defaultDialTimeout leaves time for a lost SYN to be sent again.
	defaultDialTimeout = 3 * time.Second
	// tcpKeepAlive is short enough to keep a NAT from forgetting an idle connection.
	tcpKeepAlive = 30 * time.Second
)

// target is the content of a URL.
type target struct {
	scheme
	addrs  []string
	redis  redis.Options
	opts   Options
	useTLS bool
	tls    urlparam.TLS

	primary, sentinelUser, sentinelPassword string

	quarantine time.Duration
	durable    bool
}

func (s scheme) open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	t := &target{
		scheme: s,
		redis:  redis.Options{Network: "tcp", DialTimeout: defaultDialTimeout},
		opts:   Options{Logger: cfg.Logger},
		useTLS: cfg.URL.Scheme == s.secure,
	}
	l, err := t.open(ctx, cfg)
	switch {
	case err == nil:
		return l, nil
	case s.kind == kindRedlock:
		return nil, backend.Wrap(redlockName, "open", "", err)
	}
	return nil, backend.Wrap(name, "open", "", err)
}

func (t *target) open(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	if err := cmp.Or(t.parseParams(cfg.URL), t.parsePath(cfg.URL), t.parseHosts(cfg.URL)); err != nil {
		return nil, err
	}
	if err := t.setDialer(cfg.Dial); err != nil {
		return nil, err
	}
	node := transport.Config{Redis: t.redis, Replicas: t.opts.Replicas}
	if t.kind != kindRedlock {
		return newBackend(ctx, t.opts, func() (topology.Router, error) { return t.connect(ctx, node) })
	}
	var configs []transport.Config
	for _, addr := range t.addrs {
		configs = append(configs, node.At(addr))
	}
	return newRedlock(ctx, configs, RedlockOptions{
		Prefix: t.opts.Prefix, Retention: t.opts.Retention, Logger: t.opts.Logger,
		Quarantine: t.quarantine, Durable: t.durable, AllowEviction: t.opts.AllowEviction,
	})
}

func (t *target) connect(ctx context.Context, node transport.Config) (topology.Router, error) {
	switch t.kind {
	case kindSentinel:
		sentinel := transport.Config{Redis: redis.Options{
			Username: t.sentinelUser, Password: t.sentinelPassword,
			Dialer: t.redis.Dialer, DialTimeout: t.redis.DialTimeout,
		}}
		return topology.OpenSentinel(ctx, node, sentinel, t.addrs, t.primary)
	case kindCluster:
		return topology.OpenCluster(ctx, node, t.addrs, nil)
	default:
		return topology.Single{Node: transport.Dial(node.At(t.addrs[0]))}, nil
	}
}

func (t *target) parsePath(u *url.URL) error {
	db, form := strings.Trim(u.Path, "/"), "host:6379/0"
	if t.kind == kindSentinel {
		t.primary, db, _ = strings.Cut(db, "/")
		form = "s1,s2,s3/NAME/0"
	}
	switch {
	case t.kind == kindUnix:
		return nil
	case t.kind == kindSentinel && t.primary == "":
		return fmt.Errorf("the URL does not name the primary: write %s://%s", u.Scheme, form)
	case db != "" && u.Query().Has("db"):
		return fmt.Errorf("the URL names a database twice: write %s://%s", u.Scheme, form)
	case db != "" && urlparam.Int(&t.redis.DB, 0)(db) != nil:
		return fmt.Errorf("the URL's path is not a database number: write %s://%s", u.Scheme, form)
	case t.kind == kindCluster && t.redis.DB != 0:
		return errors.New("a cluster has only database 0")
	}
	return nil
}

func (t *target) parseHosts(u *url.URL) error {
	if t.kind == kindUnix {
		if u.Host != "" || u.Path == "" {
			return errors.New("the URL names no socket: write redis+unix:///path/to/socket?db=0")
		}
		t.redis.Network = "unix"
		t.addrs = []string{u.Path}
		return nil
	}
	hosts := append(strings.Split(u.Host, ","), u.Query()["addr"]...)
	list := strings.Join(hosts, ",")
	switch {
	case strings.ContainsAny(list, "=@"): // not quoted: it may be a password
		return errors.New("URL parameter addr must be host:port")
	case t.kind == kindSingle && len(hosts) > 1:
		return errors.New("the URL names several hosts: write redis+cluster://, redis+sentinel:// or redlock://")
	case t.kind == kindSingle:
	case list == "":
		return fmt.Errorf("the URL names no servers: write %s://h1,h2,h3", u.Scheme)
	case slices.ContainsFunc(hosts, func(host string) bool { return host == "" || host[0] == ':' }):
		return errors.New("the URL has an empty host name")
	}
	port := "6379"
	if t.kind == kindSentinel {
		port = "26379"
	}
	t.addrs = urlparam.Addrs(&url.URL{Host: list}, port)
	return nil
}

func (t *target) setDialer(dial transport.DialFunc) error {
	if dial == nil {
		dial = (&net.Dialer{KeepAlive: tcpKeepAlive}).DialContext
	}
	if !t.useTLS {
		if t.tls != (urlparam.TLS{}) {
			return fmt.Errorf("the URL has TLS parameters but does not use TLS: write %s://", cmp.Or(t.secure, "rediss"))
		}
		t.redis.Dialer = dial
		return nil
	}
	config, err := t.tls.Reloader()
	if err != nil {
		return err
	}
	var endpoints []string
	if t.kind == kindCluster {
		for _, addr := range t.addrs {
			host, _, _ := net.SplitHostPort(addr)
			endpoints = append(endpoints, host)
		}
	}
	t.redis.Dialer = transport.WithTLS(dial, config, endpoints)
	return nil
}
