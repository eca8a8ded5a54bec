package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/url"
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

func TestSentinelURLs(t *testing.T) {
	t.Parallel()
	for rawURL, word := range map[string]string{
		"redis+sentinel://u:s3cret@s1,s2,s3":               "does not name the primary",
		"redis+sentinel://u:s3cret@s1,s2,s3/":              "does not name the primary",
		"redis+sentinel:///primary":                        "names no servers",
		"redis+sentinel://u:s3cret@s1/primary/one":         "write redis+sentinel://s1,s2,s3/NAME/0",
		"redis+sentinel://u:s3cret@s1/primary/1?db=2":      "write redis+sentinel://s1,s2,s3/NAME/0",
		"redis+sentinel://s1/primary?sentinel_pass=s3cret": "sentinel_password, sentinel_user",
		"redis+sentinel://s1/primary?replicas=-1":          "replicas must be an integer of at least 0",
		"redis+sentinel://s1/primary?ca=x":                 "write rediss+sentinel://",
		"rediss+sentinel://s1/primary?ca=/does/not/exist":  "parameter ca: no such file",
	} {
		refuses(t, rawURL, word)
	}
}

func TestWrongSentinels(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{Password: "s3cret", SentinelPassword: "s3cret2"})
	with := func(change func(*url.URL)) string {
		hosts := group.URL[strings.LastIndex(group.URL, "@")+1:]
		hosts, _, _ = strings.Cut(hosts, "/")
		u, err := url.Parse(strings.Replace(group.URL, hosts, "hosts", 1))
		if err != nil {
			t.Fatal(err)
		}
		u.Host = hosts
		change(u)
		return u.String()
	}
	refuses(t, with(func(u *url.URL) { u.Path = "/other" }), `unknown primary "other"`)
	refuses(t, with(func(u *url.URL) { u.RawQuery = "" }), "the Sentinel denied access", "sentinel_password")
	refuses(t, with(func(u *url.URL) { u.RawQuery = "sentinel_password=s3cret3" }), "the Sentinel denied access")
	refuses(t, with(func(u *url.URL) { u.User = nil }), "the server requires a password")
	refuses(t, with(func(u *url.URL) { u.User = url.UserPassword("", "s3cret3") }), "rejected the user name or password")
	refuses(t, with(func(u *url.URL) { u.Host = "127.0.0.1:1,127.0.0.1:2" }), "no Sentinel named the primary", "127.0.0.1:1", "refused")
	silent := fake(t, func(conn net.Conn) { _, _ = conn.Read(make([]byte, 1)); <-t.Context().Done() })
	refuses(t, with(func(u *url.URL) { u.Host = silent + ",127.0.0.1:2" }), "did not answer")
	refuses(t, with(func(u *url.URL) { u.Host = group.Members[0].Addr }), "no Sentinel named the primary")

	refuses(t, "redis://:s3cret2@"+group.Sentinels[0].Addr, "the server is a Sentinel: write redis+sentinel://")

	// One that can be reached is enough.
	l := open(t, with(func(u *url.URL) { u.Host = silent + "," + group.Sentinels[1].Addr + ",127.0.0.1:2" }))
	release(t, l, acquire(t, l, request("k")))
}

// One of three Sentinels hangs and another is down. Calls do not wait for them.
func TestSentinelsDown(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	l := open(t, group.URL)
	held := acquire(t, l, request("held"))
	primary, err := group.Primary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(group.Sentinels[0].Pause(t.Context()), group.Sentinels[1].Kill(t.Context())); err != nil {
		t.Fatal(err)
	}
	if _, err := l.Extend(t.Context(), held); err != nil {
		t.Errorf("extend: %v", err)
	}
	began := time.Now()
	other := open(t, group.URL)
	if _, err := other.Acquire(t.Context(), try("held")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("acquire of a held key: %v", err)
	}
	if took := time.Since(began); took > 3*time.Second {
		t.Errorf("it took %v to open a Locker with one of three Sentinels", took)
	}
	if err := group.Sentinels[2].Kill(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := l.Extend(t.Context(), held); err != nil {
		t.Errorf("extend without any Sentinel: %v", err)
	}
	if err := direct(t, group.Members[primary]).Do(t.Context(), "client", "kill", "type", "normal").Err(); err != nil {
		t.Fatal(err)
	}
	eventually(t, "the lock is extended on a new connection without any Sentinel", func() bool {
		_, err := l.Extend(t.Context(), held)
		return err == nil
	})
	release(t, l, held)
}

// sentinelLink is how a Locker reaches the Sentinels.
type sentinelLink struct {
	sentinels map[string]bool
	deaf      atomic.Bool // questions for the primary get lost
	gone      atomic.Bool // nothing can be reached
	missed    atomic.Int32

	mu   sync.Mutex
	open []net.Conn
}

func linkTo(group *servertest.SentinelGroup) *sentinelLink {
	l := &sentinelLink{sentinels: map[string]bool{}}
	for _, s := range group.Sentinels {
		l.sentinels[s.Addr] = true
	}
	return l
}

func (l *sentinelLink) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	if l.sentinels[addr] && l.gone.Load() {
		l.missed.Add(1)
		<-ctx.Done()
		return nil, ctx.Err()
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil || !l.sentinels[addr] {
		return conn, err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.open = append(l.open, conn)
	return questions{conn, l}, nil
}

func (l *sentinelLink) vanish() {
	l.gone.Store(true)
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.open {
		_ = conn.Close()
	}
}

type questions struct {
	net.Conn
	link *sentinelLink
}

func (q questions) Close() error {
	_ = q.Conn.Close() // vanish may have done it
	return nil
}

func (q questions) Write(b []byte) (int, error) {
	if q.link.deaf.Load() && bytes.Contains(b, []byte("get-master-addr-by-name")) {
		return len(b), nil
	}
	return q.Conn.Write(b)
}

// The Sentinels' replies are lost during a failover, so the queries are retried.
func TestSentinelsAskedAgain(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	link := linkTo(group)
	l := openConfig(t, group.URL, locker.Config{Dial: link.dial})
	held := acquire(t, l, request("k"))
	link.deaf.Store(true)
	if err := group.Failover(t.Context()); err != nil {
		t.Fatal(err)
	}
	time.Sleep(3 * time.Second) // the first queries get no reply
	link.deaf.Store(false)
	eventually(t, "the lock is extended by the new primary", func() bool { _, err := l.Extend(t.Context(), held); return err == nil })
	release(t, l, held)
}

// Reconnecting to the primary does not wait for unreachable Sentinels.
func TestSentinelsVanish(t *testing.T) {
	servertest.Long(t)
	// Not parallel: the conformance suites would delay the calls that this test times.
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	link := linkTo(group)
	l := openConfig(t, group.URL, locker.Config{Dial: link.dial})
	held := acquire(t, l, request("k"))
	primary, err := group.Primary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	link.vanish()
	eventually(t, "no Sentinel is listened to", func() bool { return int(link.missed.Load()) >= len(group.Sentinels) })
	for range 2 { // what is left of the first connections to Sentinels fails at once
		if err := direct(t, group.Members[primary]).Do(t.Context(), "client", "kill", "type", "normal").Err(); err != nil {
			t.Fatal(err)
		}
		killed := time.Now()
		eventually(t, "the lock is extended on a new connection", func() bool { _, err := l.Extend(t.Context(), held); return err == nil })
		if took := time.Since(killed); took > 1500*time.Millisecond {
			t.Errorf("it took %v", took)
		}
	}
	release(t, l, held)
}

// Waiters survive a failover, and the new primary wakes them.
func testSentinelFailoverWithWaiters(t *testing.T) {
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	lockers := map[string]*redisbackend.Backend{"of a URL": open(t, group.URL), "handed in": handedIn(t, group, redisbackend.Options{SkipRecovery: true})}
	for name, l := range lockers {
		other := open(t, group.URL)
		held := acquire(t, other, request(name))
		first := wait(t.Context(), t, l, request(name), 1)
		second := wait(t.Context(), t, l, request(name), 2)
		primary, err := group.Primary(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if err := group.Members[primary].Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
		// A new request waits for the server that takes over.
		during, cancel := context.WithTimeout(t.Context(), time.Minute)
		fresh, err := l.Acquire(during, try("new "+name))
		cancel()
		if err != nil {
			t.Fatalf("acquire during a failover: %v", err)
		}
		release(t, l, fresh)
		if _, err := group.Primary(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually(t, "the lock is extended by the new primary", func() bool { _, err := other.Extend(t.Context(), held); return err == nil })
		eventually(t, "both wait at the new primary", func() bool { h, err := other.Inspect(t.Context(), name); return err == nil && h.Waiters == 2 })
		release(t, other, held)
		// A waiter that was silent for too long has lost its position: either may be the first.
		next, last := answer{}, second
		select {
		case next = <-first:
		case next = <-second:
			last = first
		case <-time.After(10 * time.Second):
			t.Fatalf("%s: nobody is granted the lock", name)
		}
		if next.err != nil {
			t.Fatalf("%s: acquire: %v", name, next.err)
		}
		if next.lease.Token <= held.Token {
			t.Errorf("%s: token %d follows %d", name, next.lease.Token, held.Token)
		}
		eventually(t, "the subscription is back", func() bool { return subscriptions(t, group) >= 2 })
		released := time.Now()
		release(t, l, next.lease)
		then := granted(t, last, 10*time.Second)
		if took := then.at.Sub(released); took > time.Second {
			t.Errorf("%s: woken after %v: not by a message", name, took)
		}
		release(t, l, then.lease)
		if err := errors.Join(group.Members[primary].Start(t.Context()), group.Complete(t.Context())); err != nil {
			t.Fatal(err)
		}
	}
}

// A lock survives a manual failover that is shorter than its TTL.
func TestSentinelFailover(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	l := open(t, group.URL)
	client, err := locker.New(l, locker.WithTTL(10*time.Second), locker.WithHeartbeat(200*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	lock, err := client.Acquire(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	token := lock.Token()
	for range 2 {
		if err := group.Failover(t.Context()); err != nil {
			t.Fatal(err)
		}
		before := lock.Deadline()
		eventually(t, "the lock is extended by the new primary", func() bool { return lock.Deadline().After(before) })
		if _, err := open(t, group.URL).Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("acquire of a held key: %v", err)
		}
	}
	if err := lock.Release(t.Context()); err != nil {
		t.Errorf("release: %v", err)
	}
	// The new primary did not know the scripts.
	if next := acquire(t, l, try("k")); next.Token <= token {
		t.Errorf("token %d follows %d", next.Token, token)
	}
}

// In a manual failover, the old primary accepts writes for about a second after the promotion.
// Clients that require all replicas must not count those writes.
func TestSentinelFailoverBegins(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	all := open(t, group.URL+"?replicas=2")
	lease := acquire(t, all, try("k"))
	for _, s := range group.Sentinels { // or they would make it a replica again
		if err := s.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := direct(t, group.Members[1]).ReplicaOf(t.Context(), "NO", "ONE").Err(); err != nil {
		t.Fatal(err)
	}
	if _, err := all.Extend(t.Context(), lease); err == nil || errors.Is(err, locker.ErrLost) {
		t.Errorf("extend with all replicas demanded: %v, want one that says that too few have confirmed", err)
	}
	if got, err := all.Acquire(t.Context(), try("new")); err == nil {
		t.Errorf("granted although the new primary does not know: %+v", got)
	}
}

// subscriptions counts the Lockers that listen at the primary.
func subscriptions(t *testing.T, group *servertest.SentinelGroup) int {
	t.Helper()
	primary, err := group.Primary(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return len(direct(t, group.Members[primary]).PubSubChannels(t.Context(), "locker:notices:*").Val())
}

// handedIn returns a Backend on go-redis's failover client.
func handedIn(t *testing.T, group *servertest.SentinelGroup, opts redisbackend.Options) *redisbackend.Backend {
	t.Helper()
	settings := redis.FailoverOptions{MasterName: servertest.SentinelName}
	for _, s := range group.Sentinels {
		settings.SentinelAddrs = append(settings.SentinelAddrs, s.Addr)
	}
	client := redis.NewFailoverClient(&settings)
	t.Cleanup(func() { _ = client.Close() })
	b, err := redisbackend.New(t.Context(), client, opts)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return b
}

// The holder still reaches a partitioned primary that has been replaced. The outcome depends on the
// required replicas, and on whether the holder reaches the Sentinels.
func TestSentinelIsolatedPrimary(t *testing.T) {
	servertest.Long(t)
	servertest.RequireIsolation(t)
	t.Parallel()
	const ttl = 2 * time.Second
	for _, c := range []struct {
		name      string
		params    string
		sentinels bool // can be reached by the holder
	}{
		{"all replicas demanded", "?replicas=2", false},
		{"one replica demanded", "?replicas=1", false},
		{"the Sentinels are heard", "", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			group := servertest.Sentinel(t, servertest.SentinelOptions{})
			primary, err := group.Primary(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			old := group.Members[primary]
			isolated, link := make(chan struct{}), linkTo(group)
			dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
				select {
				case <-isolated:
					if addr == old.Addr {
						return link.dial(ctx, "unix", old.Socket)
					}
					if !c.sentinels {
						return nil, errors.New("the other side of a partition")
					}
				default:
				}
				return link.dial(ctx, network, addr)
			}
			l := openConfig(t, group.URL+c.params, locker.Config{Dial: dial})
			if early := l.Capabilities().EarlyFree; early&locker.EarlyFreeFailover != 0 != (c.params != "?replicas=2") {
				t.Errorf("EarlyFree is %v", early)
			}
			client, err := locker.New(l, locker.WithTTL(ttl))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = client.Close() })
			lock, err := client.Acquire(t.Context(), "k")
			if err != nil {
				t.Fatal(err)
			}

			close(isolated)
			if !c.sentinels {
				link.vanish() // the open connections would still announce the failover
			}
			if err := group.Isolate(t.Context(), primary); err != nil {
				t.Fatal(err)
			}
			// Without a Sentinel, the holder keeps the old address.
			if next, err := group.Primary(t.Context()); err != nil || next == primary {
				t.Fatalf("the primary is %d: %v", next, err)
			}
			observer := open(t, group.URL)
			next := acquire(t, observer, request("k"))
			granted := time.Now()
			err = lock.Err()
			switch {
			case err == nil && !c.sentinels:
				t.Errorf("another has been granted the lock %v ago, and the holder trusts it for another %v", time.Since(granted), time.Until(lock.Deadline()))
			case c.sentinels: // at the next heartbeat at the latest
				eventually(t, "the holder is told", func() bool { return lock.Err() != nil })
				if late := time.Since(granted); late > ttl {
					t.Errorf("told %v after the grant", late)
				}
			}
			if next.Token <= lock.Token() {
				t.Errorf("token %d follows %d", next.Token, lock.Token())
			}
		})
	}
}
