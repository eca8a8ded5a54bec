// Package redistest hooks the conformance suite up to redisbackend, for servers of any kind: processes of this machine,
// given ones, and containers.
package redistest

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/redisbackend"
)

// serveURL makes a test program a process that conformance starts: it serves Lockers on that server.
const serveURL = "LOCKER_REDISTEST_SERVE"

// serveHosts tells such a process what a [hosts] tells this one.
const serveHosts = "LOCKER_REDISTEST_HOSTS"

// Serve is the first call of a TestMain: it does not return in a process that conformance has started.
func Serve() {
	redis.SetLogger(silence{}) // it tells of each connection that a test has cut
	url := os.Getenv(serveURL)
	if url == "" {
		return
	}
	var at hosts
	err := json.Unmarshal([]byte(os.Getenv(serveHosts)), &at)
	if err == nil {
		err = conformance.Serve(context.Background(), at.opener(url))
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

// silence is a logger of go-redis.
type silence struct{}

func (silence) Printf(context.Context, string, ...any) {}

// hosts tells where this machine reaches the servers that call each other by other addresses: clients of Sentinels and clusters
// are told those.
type hosts map[string]string

func hostsOf(servers []*servertest.Server) hosts {
	at := hosts{}
	for _, s := range servers {
		if s.Peer != "" {
			at[s.Peer] = s.Addr
		}
	}
	return at
}

type dialer func(ctx context.Context, network, addr string) (net.Conn, error)

// by makes a dialer find the servers.
func (at hosts) by(dial dialer) dialer {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dial(ctx, network, cmp.Or(at[addr], addr))
	}
}

// config is for Lockers without faults.
func (at hosts) config() locker.Config {
	if len(at) == 0 {
		return locker.Config{}
	}
	return locker.Config{Dial: at.by(new(net.Dialer).DialContext)}
}

// process starts this program once more, to serve.
func (at hosts) process(rawURL string) func(context.Context) *exec.Cmd {
	return func(ctx context.Context) *exec.Cmd {
		known, _ := json.Marshal(at) // strings cannot fail
		cmd := exec.CommandContext(ctx, os.Args[0])
		cmd.Env = append(os.Environ(), serveURL+"="+rawURL, serveHosts+"="+string(known))
		return cmd
	}
}

// opener opens the Lockers of the suite. Their subscriptions can be cut alone.
func (at hosts) opener(rawURL string) func(context.Context, *conformance.Network) (locker.Locker, error) {
	return func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		net.LabelBy(func(written []byte) string {
			if bytes.Contains(written, []byte("subscribe")) {
				return "notify"
			}
			return ""
		})
		return locker.OpenLocker(ctx, rawURL, locker.Config{Dial: at.by(net.DialContext)})
	}
}

// Open opens a Backend as another process would.
func Open(tb testing.TB, rawURL string, cfg locker.Config) *redisbackend.Backend {
	tb.Helper()
	l, err := locker.OpenLocker(tb.Context(), rawURL, cfg)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() {
		if err := l.Close(); err != nil {
			tb.Errorf("close: %v", err)
		}
	})
	return l.(*redisbackend.Backend)
}

// Direct is a client without redisbackend, to look behind it.
func Direct(tb testing.TB, server *servertest.Server) *redis.Client {
	tb.Helper()
	opts, err := redis.ParseURL(server.URL)
	if err != nil {
		tb.Fatal(err)
	}
	client := redis.NewClient(opts)
	tb.Cleanup(func() { _ = client.Close() })
	return client
}

// Harness is one suite's, under a prefix of its own: others may use the same server. A private server is also hurt.
func Harness(tb testing.TB, server *servertest.Server) conformance.Harness {
	return harness(tb, server, "conformance-"+rand.Text()+":")
}

// ClientHarness is for Backends on a client that the program has made, with that library's own settings: it repeats requests, and its
// time-outs are not ours.
func ClientHarness(tb testing.TB, server *servertest.Server) conformance.Harness {
	prefix := "conformance-" + rand.Text() + ":"
	h := harness(tb, server, prefix)
	h.Open = func(ctx context.Context, net *conformance.Network) (locker.Locker, error) {
		opts, err := redis.ParseURL(server.URL)
		if err != nil {
			return nil, err
		}
		opts.Dialer = net.DialContext
		client := redis.NewClient(opts)
		l, err := redisbackend.New(ctx, client, redisbackend.Options{Prefix: prefix})
		if err != nil {
			return nil, errors.Join(err, client.Close())
		}
		return withClient{l, sync.OnceValue(client.Close)}, nil
	}
	return h
}

// withClient closes the program's client, too.
type withClient struct {
	locker.Locker
	closeClient func() error
}

func (w withClient) Unwrap() locker.Locker { return w.Locker }

func (w withClient) Close() error { return errors.Join(w.Locker.Close(), w.closeClient()) }

func harness(tb testing.TB, server *servertest.Server, prefix string) conformance.Harness {
	rawURL := server.URL + "?prefix=" + prefix
	admin := Direct(tb, server)
	tb.Cleanup(func() {
		ctx := context.WithoutCancel(tb.Context())
		keys := admin.Scan(ctx, 0, prefix+"*", 1000).Iterator()
		for key := range keys.Vals(ctx) {
			_ = admin.Unlink(ctx, key) // the scan would tell of a server that is gone
		}
		if err := keys.Err(); err != nil {
			tb.Errorf("removing what the suite has left: %v", err)
		}
	})
	operator := Open(tb, rawURL, locker.Config{})
	h := conformance.Harness{
		AtOnce: 8, // more only keep two processors busy
		TTL:    2 * time.Second,
		Open:   hosts{}.opener(rawURL),
		Small:  hosts{}.opener(rawURL + "&pool_size=1"),
		Expire: func(ctx context.Context, lease locker.Lease) error {
			return operator.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		},
		Process: hosts{}.process(rawURL),
		Leftovers: func(ctx context.Context) (all, immortal []string, err error) {
			return leftovers(ctx, admin, prefix)
		},
		SeedToken: func(ctx context.Context, key string, token uint64) error {
			return admin.Set(ctx, prefix+"{"+key+"}", released(token), time.Hour).Err()
		},
	}
	if server.Private() {
		h.Server = conformance.Server{
			Pause: server.Pause, Resume: server.Resume, Crash: server.Crash, Restart: server.Restart, Wipe: server.Wipe,
		}
	}
	return h
}

// released is the state of a free lock that was last granted with this token.
func released(token uint64) string {
	return fmt.Sprintf("%016d %016d %016d %010d 0000 - - ", token, 0, 0, 0)
}

// leftovers lists what begins with a prefix, and what of it never expires.
func leftovers(ctx context.Context, admin *redis.Client, prefix string) (all, immortal []string, err error) {
	keys := admin.Scan(ctx, 0, prefix+"*", 1000).Iterator()
	for key := range keys.Vals(ctx) {
		if key == prefix+"memory" {
			continue // one for each server of a Redlock, for as long as the server is used
		}
		ttl, err := admin.TTL(ctx, key).Result()
		if err != nil {
			return nil, nil, err
		}
		all = append(all, key)
		if ttl == -1 {
			immortal = append(immortal, key)
		}
	}
	return all, immortal, keys.Err()
}

// RedlockHarness is for independent servers, each of which the suite hurts, and all of them together.
func RedlockHarness(tb testing.TB, group *servertest.RedisGroup) conformance.Harness {
	prefix := "conformance-" + rand.Text() + ":"
	Remember(tb, group, prefix)
	const quarantine, shorter = 70 * time.Second, time.Minute // enough for each TTL; and those that were emptied wait for 10 s
	rawURL := group.URL + "?durable=true&quarantine=" + quarantine.String() + "&prefix=" + prefix
	operator, err := locker.OpenLocker(tb.Context(), rawURL, locker.Config{})
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = operator.Close() })
	breaker, _ := locker.As[locker.Breaker](operator)
	all := func(fault func(*servertest.Server, context.Context) error) func(context.Context) error {
		return func(ctx context.Context) error {
			return group.Each(func(s *servertest.Server) error { return fault(s, ctx) })
		}
	}
	h := conformance.Harness{
		AtOnce: 8,               // more only keep two processors busy
		TTL:    2 * time.Second, // five servers on one machine are slower than one
		Open:   hosts{}.opener(rawURL),
		Small:  hosts{}.opener(rawURL + "&pool_size=1"),
		Expire: func(ctx context.Context, lease locker.Lease) error {
			return breaker.Break(ctx, locker.Holding{Key: lease.Key, Token: lease.Token})
		},
		Process: hosts{}.process(rawURL),
		Server: conformance.Server{
			Pause:   all((*servertest.Server).Pause),
			Resume:  all((*servertest.Server).Resume),
			Crash:   all((*servertest.Server).Crash),
			Restart: all((*servertest.Server).Restart),
			Wipe: func(ctx context.Context) error {
				return errors.Join(all((*servertest.Server).Wipe)(ctx), remember(ctx, group, prefix, shorter))
			},
		},
	}
	var admins []*redis.Client
	for _, m := range group.Members {
		admins = append(admins, Direct(tb, m))
	}
	for _, m := range group.Members {
		// Those that stay must vote: another row may have taken their memory away. A lock that was granted without the votes of some
		// is told to them by its next renewal.
		alone := func(fault func(context.Context) error) func(context.Context) error {
			return func(ctx context.Context) error {
				return errors.Join(remembering(ctx, admins, prefix, quarantine+h.TTL/2), fault(ctx))
			}
		}
		h.Cluster.Members = append(h.Cluster.Members, conformance.Server{
			Pause: alone(m.Pause), Resume: m.Resume, Kill: alone(m.Kill), Start: m.Start,
		})
	}
	h.Leftovers = func(ctx context.Context) (all, immortal []string, err error) {
		for i, admin := range admins {
			left, forever, err := leftovers(ctx, admin, prefix)
			if err != nil {
				return nil, nil, err
			}
			for _, key := range left {
				all = append(all, fmt.Sprintf("%d/%s", i, key))
			}
			for _, key := range forever {
				immortal = append(immortal, fmt.Sprintf("%d/%s", i, key))
			}
		}
		return all, immortal, nil
	}
	h.SeedToken = func(ctx context.Context, key string, token uint64) error {
		for _, admin := range admins {
			state := fmt.Sprintf("%016d %016d %016d %010d 0000 \x7f - ", token, 0, 0, 0)
			if err := admin.Set(ctx, prefix+"{"+key+"}", state, time.Hour).Err(); err != nil {
				return err
			}
		}
		return nil
	}
	return h
}

// remembering waits until no server that can be reached is in its quarantine.
func remembering(ctx context.Context, admins []*redis.Client, prefix string, quarantine time.Duration) error {
	for _, admin := range admins {
		marker, err := admin.Get(ctx, prefix+"memory").Result()
		if err != nil {
			continue // it is down, or nobody has used it since it was emptied
		}
		_, born, _ := strings.Cut(marker, " ")
		micros, err := strconv.ParseInt(born, 10, 64)
		if err != nil {
			return err
		}
		over := time.NewTimer(time.Until(time.UnixMicro(micros).Add(quarantine)))
		select {
		case <-over.C:
		case <-ctx.Done():
			over.Stop()
			return ctx.Err()
		}
	}
	return nil
}

// Remember makes new servers believe that they have been in use for long, so that they need no quarantine.
func Remember(tb testing.TB, group *servertest.RedisGroup, prefix string) {
	tb.Helper()
	if err := remember(tb.Context(), group, prefix, time.Hour); err != nil {
		tb.Fatal(err)
	}
}

// remember makes servers believe that they remember the last while.
func remember(ctx context.Context, group *servertest.RedisGroup, prefix string, while time.Duration) error {
	return group.Each(func(s *servertest.Server) error {
		server := redis.NewClient(&redis.Options{Addr: s.Addr})
		defer server.Close()
		info, err := server.Info(ctx, "server").Result()
		if err != nil {
			return err
		}
		_, run, _ := strings.Cut(info, "run_id:")
		run, _, _ = strings.Cut(run, "\r")
		return server.Set(ctx, prefix+"memory", fmt.Sprint(run, " ", time.Now().Add(-while).UnixMicro()), 0).Err()
	})
}
