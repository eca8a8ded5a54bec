package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

func TestRequiredCommands(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, command := range []string{"EVAL", "EVALSHA", "TIME", "ZADD"} {
		refuses(t, start(t, "--rename-command", command, "").URL, "locks need: "+command)
		refuses(t, restricted(t, start(t), "-"+command), "locks need: "+command)
	}
}

// restricted returns the URL of a user that has all permissions except those that rule removes.
func restricted(t *testing.T, server *servertest.Server, rule string) string {
	t.Helper()
	if err := direct(t, server).ACLSetUser(t.Context(), "app", "on", ">s3cret", "~*", "allchannels", "+@all", rule).Err(); err != nil {
		t.Fatal(err)
	}
	return "redis://app:s3cret@" + server.Addr
}

func TestOptionalCommands(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, command := range []string{"PUBLISH", "SUBSCRIBE", "INFO", "HELLO", "CONFIG", "CLIENT", "SCRIPT", "resetchannels"} {
		var l *redisbackend.Backend
		if command == "resetchannels" {
			l = open(t, restricted(t, start(t), command))
		} else {
			l = open(t, start(t, "--rename-command", command, "").URL)
		}
		held := acquire(t, l, request("k"))
		next := wait(t.Context(), t, l, request("k"), 1)
		if err := l.Break(t.Context(), locker.Holding{Key: "k", Token: held.Token}); err != nil {
			t.Errorf("%s: Break: %v", command, err)
		}
		release(t, l, granted(t, next, l.Capabilities().Fallback).lease)
		polls := slices.Contains([]string{"PUBLISH", "SUBSCRIBE", "resetchannels"}, command)
		if got := finding(t, l, "permissions"); strings.Contains(got.Message, "waiters poll") != polls {
			t.Errorf("%s: finding %v", command, got)
		}
	}
}

func TestRefusedSubscriptionIsNotRetried(t *testing.T) {
	t.Parallel()
	server := start(t)
	acquire(t, open(t, restricted(t, server, "-subscribe")), request("k"))
	admin := direct(t, server)
	eventually(t, "SUBSCRIBE is refused", func() bool { return len(admin.ACLLog(t.Context(), 1).Val()) > 0 })
	time.Sleep(time.Second)
	if n := admin.ACLLog(t.Context(), 1).Val()[0].Count; n != 1 {
		t.Errorf("SUBSCRIBE was tried %d times", n)
	}
}

// Dragonfly refuses undeclared keys. An ACL that allows only each script's own keys emulates that.
func TestScriptsDeclareTheirKeys(t *testing.T) {
	t.Parallel()
	server := start(t)
	restricted(t, server, "on")
	admin := direct(t, server)
	client := redis.NewClient(&redis.Options{Addr: server.Addr, Username: "app", Password: "s3cret"})
	var mu sync.Mutex
	client.AddHook(hook(func(ctx context.Context, cmds []redis.Cmder, next func() error) error {
		rules := []string{"resetkeys"}
		for _, cmd := range cmds {
			if args := cmd.Args(); strings.HasPrefix(cmd.Name(), "eval") {
				for _, key := range args[3 : 3+args[2].(int)] {
					rules = append(rules, fmt.Sprint("~", key))
				}
			}
		}
		if len(rules) > 1 {
			mu.Lock()
			defer mu.Unlock()
			admin.ACLSetUser(ctx, "app", rules...)
		}
		return next()
	}))
	l := onClient(t, client)
	acquire(t, l, lasting(try("k"), 100*time.Millisecond))
	lease := acquire(t, l, request("k")) // queues, and follows an expired holder
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Error(err)
	}
	if err := l.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); err != nil {
		t.Error(err)
	}
	release(t, l, acquire(t, l, try("k")))
	if err := l.Forget(t.Context(), "k"); err != nil || waiters(t, l, "k") != 0 {
		t.Errorf("Forget: %v", err)
	}
	for _, entry := range admin.ACLLog(t.Context(), 100).Val() {
		if entry.Context == "lua" {
			t.Errorf("a script used the undeclared key %q", entry.Object)
		}
	}
}

// endpoint resolves the host "endpoint" to the server in at, like a DNS record.
func endpoint(at *atomic.Pointer[servertest.Server]) locker.Config {
	return locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		if strings.HasPrefix(addr, "endpoint:") {
			addr = at.Load().Addr
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}}
}

func TestFailoverBehindOneEndpoint(t *testing.T) {
	t.Parallel()
	old, next := start(t), start(t)
	var at atomic.Pointer[servertest.Server]
	at.Store(old)
	l := openConfig(t, "redis://endpoint", endpoint(&at))
	host, port, _ := net.SplitHostPort(next.Addr)
	do(t, old, "replicaof", host, port)
	at.Store(next)
	acquire(t, l, try("k")) // its first connection still leads to the demoted primary
}

func TestUnavailable(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Password: "s3cret", TLS: true})
	loadRoots()
	check := func(rawURL string, want bool) {
		t.Helper()
		_, err := locker.OpenLocker(t.Context(), rawURL, locker.Config{})
		if err == nil || errors.Is(err, locker.ErrUnavailable) != want {
			t.Errorf("%s: %v; want ErrUnavailable: %t", rawURL, err, want)
		}
	}
	check(server.URL, false)
	check("rediss://:wrong@"+server.Addr+"?skip_verify=true", false)
	l := open(t, server.URL+"?skip_verify=true")
	lease := acquire(t, l, try("k"))
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, scheme := range []string{"redis", "redis+cluster", "redis+sentinel"} {
		check(scheme+"://"+server.Addr+"/0", true)
	}
	_, err := l.Extend(t.Context(), lease)
	for _, err := range []error{err, l.Release(t.Context(), lease)} {
		if !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
			t.Errorf("got %v, want ErrUnavailable and not ErrHeld", err)
		}
	}
}

// A wait that is canceled during an outage reports the outage, not the holder that it last saw.
func TestWaitCanceledDuringAnOutage(t *testing.T) {
	t.Parallel()
	server := start(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	link := deafLink(t) // so that only polls notice the outage and dial again
	var failures atomic.Int32
	// With one connection, the waiter has its reply by the time Inspect sees it in the queue.
	l := openConfig(t, server.URL+"?pool_size=1", locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := link.DialContext(ctx, network, addr)
		if err != nil && failures.Add(1) == 2 { // the waiter has seen the first failure
			cancel()
		}
		return conn, err
	}})
	acquire(t, l, try("k"))
	next := wait(ctx, t, l, request("k"), 1)
	eventually(t, "the subscription is cut off", func() bool { return link.Has("notify") })
	if err := server.Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := (<-next).err; !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrUnavailable and not ErrHeld", err)
	}
}

func TestURLsOfOtherClients(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{Password: "s3cret", TLS: true})
	acquire(t, open(t, server.URL+"?ca="+certOf(server)), try("k"))
	for _, rawURL := range []string{
		"valkeys://:s3cret@HOST?skip_verify=true&read_timeout=1s&max_retries=3&protocol=3&client_name=app",
		"valkey://HOST?ssl=True&ssl_cert_reqs=CERT_NONE&password=s3cret&decode_responses=True&socket_timeout=5",
		"rediss://default:s3cret@HOST/0?dial_timeout=5&server_name=localhost&ssl_ca_certs=" + certOf(server),
	} {
		l := open(t, strings.Replace(rawURL, "HOST", server.Addr, 1))
		if _, err := l.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("%s: %v, want ErrHeld", rawURL, err)
		}
	}
	refuses(t, server.URL+"?server_name=other&ca="+certOf(server), "not other")
}

func TestClientCertificate(t *testing.T) {
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{TLS: true, Args: []string{"--tls-auth-clients", "yes"}})
	cert := certOf(server)
	refuses(t, server.URL+"?ca="+cert)
	acquire(t, open(t, server.URL+"?ca="+cert+"&cert="+cert+"&key="+filepath.Dir(cert)+"/key.pem"), try("k"))
}

func TestTLSToAPlainServer(t *testing.T) {
	t.Parallel()
	silent := fake(t, func(conn net.Conn) { _, _ = io.Copy(io.Discard, conn) }) // as Redis is, without a newline
	dial := func(_ context.Context, network, addr string) (net.Conn, error) {
		return new(net.Dialer).DialContext(t.Context(), network, addr) // only the handshake may time out
	}
	refusesConfig(t, "rediss://"+silent+"?dial_timeout=100ms", locker.Config{Dial: dial}, "write redis://")
}

func TestReview(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		args, params, topic, text string
		want                      locker.Severity
	}{
		{"--appendonly no", "", "persistence", "appendonly is no", locker.SeverityWarning},
		{"--appendfsync everysec", "", "persistence", "appendfsync is everysec", locker.SeverityWarning},
		{"--appendfsync always", "", "persistence", "always", locker.SeverityOK},
		{"", "?replicas=1", "replicas", "0 connected and 1 required", locker.SeverityWarning},
		{"--rename-command SCAN hidden", "", "permissions", "SCAN", locker.SeverityWarning},
	} {
		got := finding(t, open(t, start(t, strings.Fields(c.args)...).URL+c.params), c.topic)
		if got.Severity != c.want || !strings.Contains(got.Message, c.text) {
			t.Errorf("got %v, want %v with %q", got, c.want, c.text)
		}
	}
}
