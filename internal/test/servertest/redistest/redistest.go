// Package redistest runs the conformance suite on redisbackend. The servers may be local processes,
// external servers or containers.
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
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// serveURL is the environment variable that makes a test binary serve Lockers for that URL, as a
// child process of the conformance suite.
const serveURL = "LOCKER_REDISTEST_SERVE"

// serveHosts is the environment variable that passes a [hosts] to that process.
const serveHosts = "LOCKER_REDISTEST_HOSTS"

// Serve must be the first call in TestMain. In a child process of the conformance suite, it does
// not return.
func Serve() {
	redis.SetLogger(silence{}) // go-redis logs every connection that a test breaks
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

// silence is a go-redis logger that discards everything.
type silence struct{}

func (silence) Printf(context.Context, string, ...any) {}

// hosts maps the addresses that servers use for each other to addresses that this machine can
// reach. Sentinels and clusters give their clients the former.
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

// by returns a dialer that translates addresses and then calls dial.
func (at hosts) by(dial dialer) dialer {
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		return dial(ctx, network, cmp.Or(at[addr], addr))
	}
}

// config returns the configuration of a Locker that gets no network faults.
func (at hosts) config() locker.Config {
	if len(at) == 0 {
		return locker.Config{}
	}
	return locker.Config{Dial: at.by(new(net.Dialer).DialContext)}
}

// process returns a function that runs this binary as a child process of the suite.
func (at hosts) process(rawURL string) func(context.Context) *exec.Cmd {
	return func(ctx context.Context) *exec.Cmd {
		known, _ := json.Marshal(at) // a map of strings always encodes
		cmd := exec.CommandContext(ctx, os.Args[0])
		cmd.Env = append(os.Environ(), serveURL+"="+rawURL, serveHosts+"="+string(known))
		return cmd
	}
}

// opener returns the function that opens the suite's Lockers. It labels their subscriptions, so
// that they can be partitioned separately.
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

// Open opens a Backend with its own connections, and closes it when the test ends.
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

// Direct returns a plain Redis client, to inspect what the backend stores.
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

// Harness returns a harness with its own key prefix, so that suites can share a server. The suite
// injects faults into the server if it is private.
func Harness(tb testing.TB, server *servertest.Server) conformance.Harness {
	return harness(tb, server, "conformance-"+rand.Text()+":")
}

// ClientHarness is like Harness, for Backends on an application's own client. That client has the
// default retries and timeouts of go-redis.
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
		return &withClient{l, sync.OnceValue(client.Close)}, nil
	}
	return h
}

// withClient is a Locker whose Close also closes the application's client.
type withClient struct {
	locker.Locker
	closeClient func() error
}

func (w *withClient) Unwrap() locker.Locker { return w.Locker }

func (w *withClient) RefusesFor(l locker.Locker) bool { return l == w }

func (w *withClient) Close() error { return errors.Join(w.Locker.Close(), w.closeClient()) }

func harness(tb testing.TB, server *servertest.Server, prefix string) conformance.Harness {
	rawURL := server.URL + "?prefix=" + prefix
	admin := Direct(tb, server)
	tb.Cleanup(func() {
		ctx := context.WithoutCancel(tb.Context())
		keys := admin.Scan(ctx, 0, prefix+"*", 1000).Iterator()
		for key := range keys.Vals(ctx) {
			_ = admin.Unlink(ctx, key) // the scan reports an unreachable server
		}
		if err := keys.Err(); err != nil {
			tb.Errorf("removing what the suite has left: %v", err)
		}
	})
	operator := Open(tb, rawURL, locker.Config{})
	h := conformance.Harness{
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,

		AtOnce: 8, // more would saturate two CPUs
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
			Kill: server.Kill, Start: server.Start,
		}
		h.Server.RefuseWrites, h.Server.AcceptWrites = writeRefusal(tb, server)
	}
	return h
}

// released returns the stored state of a free lock whose last grant had this token.
func released(token uint64) string {
	return fmt.Sprintf("%016d %016d %016d %010d 0000 - - ", token, 0, 0, 0)
}

// leftovers lists the keys with a prefix, and those among them that never expire.
func leftovers(ctx context.Context, admin *redis.Client, prefix string) (all, immortal []string, err error) {
	keys := admin.Scan(ctx, 0, prefix+"*", 1000).Iterator()
	for key := range keys.Vals(ctx) {
		if key == prefix+"memory" || strings.HasPrefix(key, prefix+"{%run") {
			continue // a marker, of which each server keeps one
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

// RedlockHarness returns a harness for independent servers. The suite injects faults into single
// servers and into all at once.
func RedlockHarness(tb testing.TB, group *servertest.RedisGroup) conformance.Harness {
	prefix := "conformance-" + rand.Text() + ":"
	Remember(tb, group, prefix)
	const quarantine, shorter = 70 * time.Second, time.Minute // longer than any TTL; a wiped server waits for 10 s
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
		StrictLoad:    true,
		StrictRoutine: true,
		StrictRelease: true,
		Records:       true,

		AtOnce: 8,               // more would saturate two CPUs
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
			Kill:    all((*servertest.Server).Kill),
			Start:   all((*servertest.Server).Start),
			Wipe: func(ctx context.Context) error {
				return errors.Join(all((*servertest.Server).Wipe)(ctx), remember(ctx, group, prefix, shorter))
			},
		},
	}
	h.Server.RefuseWrites, h.Server.AcceptWrites = writeRefusal(tb, group.Members...)
	var admins []*redis.Client
	for _, m := range group.Members {
		admins = append(admins, Direct(tb, m))
	}
	for _, m := range group.Members {
		// The remaining servers must be able to vote, but another check may have wiped them. A
		// server that missed a grant learns of the lock from its next renewal.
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

// remembering waits until no reachable server is quarantined.
func remembering(ctx context.Context, admins []*redis.Client, prefix string, quarantine time.Duration) error {
	for _, admin := range admins {
		marker, err := admin.Get(ctx, prefix+"memory").Result()
		if err != nil {
			continue // it is down, or has not been used since it was wiped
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

// Remember backdates the epoch markers of new servers, so that they need no quarantine.
func Remember(tb testing.TB, group *servertest.RedisGroup, prefix string) {
	tb.Helper()
	if err := remember(tb.Context(), group, prefix, time.Hour); err != nil {
		tb.Fatal(err)
	}
}

// remember sets each server's epoch marker to the given time ago.
func remember(ctx context.Context, group *servertest.RedisGroup, prefix string, while time.Duration) error {
	return group.Each(func(s *servertest.Server) error {
		server := redis.NewClient(&redis.Options{Addr: s.Addr, TLSConfig: s.TLS})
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
