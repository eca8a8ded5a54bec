package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// redlock opens a Redlock on servers whose quarantine is over.
func redlock(t testing.TB, group *servertest.RedisGroup, params string) locker.Locker {
	t.Helper()
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	return openRedlock(t, group.URL+"?"+params)
}

func openRedlock(t testing.TB, rawURL string) locker.Locker {
	return openRedlockConfig(t, rawURL, locker.Config{})
}

func openRedlockConfig(t testing.TB, rawURL string, cfg locker.Config) locker.Locker {
	t.Helper()
	l, err := locker.OpenLocker(t.Context(), rawURL, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return l
}

func TestRedlockRefusesWrongServers(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	addr := func(i int) string { return group.Members[i].Addr }
	forgetful := start(t, "--appendonly", "no")
	down := start(t)
	servertest.Must(t, down.Kill(t.Context()))
	replica := start(t, "--replicaof", strings.ReplaceAll(addr(0), ":", " "))
	_, port, _ := strings.Cut(addr(0), ":")
	for name, c := range map[string]struct{ url, want string }{
		"one":                            {"redlock://h1", "for one server, write redis://"},
		"none":                           {"redlock://", "names no servers"},
		"two":                            {"redlock://h1,h2", "need 3, 5 or 7 servers, not 2"},
		"four":                           {"redlock://h1,h2,h3,h4", "need 3, 5 or 7 servers, not 4"},
		"nine":                           {"redlock://a,b,c,d,e,f,g,h,i", "need 3, 5 or 7"},
		"twice":                          {"redlock://h1,h2:6379,h2", "the server h2:6379 is named twice"},
		"the same, otherwise":            {"redlock://" + addr(0) + "," + addr(1) + ",localhost:" + port, "two addresses lead to the same server"},
		"a replica in the only majority": {"redlock://" + addr(0) + "," + down.Addr + "," + replica.Addr, "read-only replica"},
		"not durable":                    {"redlock://" + addr(0) + "," + addr(1) + "," + forgetful.Addr + "?durable=true", "needs appendonly yes"},
		"an empty host":                  {"redlock://h1,h2,:6379", "empty host name"},
		"a scheme within":                {"redlock://h1,rediss://h2,h3", "second scheme"},
		"ca without TLS":                 {"redlock://h1,h2,h3?ca=x", "write redlocks://"},
		"no majority":                    {"redlock://" + addr(0) + ",127.0.0.1:1,127.0.0.1:2", "1 of 3 servers can be reached, and 2 are needed"},
		"short quarantine":               {"redlock://h1,h2,h3?quarantine=10ms", "too short"},
		"bad parameter":                  {"redlock://h1,h2,h3?durable=perhaps", "must be true or false"},
		"unknown parameter":              {"redlock://u:secret@h1,h2,h3?replicas=2", `unsupported URL parameter "replicas"`},
		"bad path":                       {"redlock://h1,h2,h3/x", "write redlock://host:6379/0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			_, err := locker.OpenLocker(t.Context(), c.url, locker.Config{})
			if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
				t.Errorf("got %v, want %q", err, c.want)
			}
		})
	}
}

func TestRedlockOfClients(t *testing.T) {
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	redistest.Remember(t, group, "mine:")
	var clients []*redis.Client
	for _, m := range group.Members {
		clients = append(clients, direct(t, m))
	}
	if _, err := redisbackend.NewRedlock(t.Context(), []*redis.Client{clients[0], nil, clients[2]}, redisbackend.RedlockOptions{}); err == nil || !strings.Contains(err.Error(), "client 2 is nil") {
		t.Errorf("a nil client: %v", err)
	}
	l, err := redisbackend.NewRedlock(t.Context(), clients, redisbackend.RedlockOptions{Prefix: "mine:"})
	if err != nil {
		t.Fatal(err)
	}
	lease := acquire(t, l, try("k"))
	eventually(t, "server 1 has voted", func() bool { return clients[1].Exists(t.Context(), "mine:{k}").Val() == 1 })
	release(t, l, lease)
	if err := l.Close(); err != nil {
		t.Error(err)
	}
	if err := clients[0].Ping(t.Context()).Err(); err != nil {
		t.Errorf("the caller's client after Close: %v", err)
	}
}

// New servers may have lost data, so they start in quarantine.
func testRedlockQuarantine(t *testing.T) {
	t.Parallel()
	const ttl = 3600 * time.Millisecond // and a tenth more is less than the quarantine
	group := servertest.RedisServers(t, 3)
	opening := time.Now() // the quarantine starts during Open
	l := openRedlock(t, group.URL+"?quarantine=4s&durable=true")
	opened := time.Now()
	if _, err := l.Acquire(t.Context(), lasting(try("k"), ttl)); err == nil || errors.Is(err, locker.ErrHeld) || !strings.Contains(err.Error(), "grant nothing for another") {
		t.Errorf("an acquire in the quarantine: %v", err)
	}
	lease := acquire(t, l, lasting(request("k"), ttl))
	if waited := time.Since(opening); waited < 3800*time.Millisecond || time.Since(opened) > 6*time.Second {
		t.Errorf("granted after %v, want 4 s", waited)
	}

	// The last server may have been in its quarantine for a moment longer: an Extend repairs it.
	for _, m := range group.Members {
		server := direct(t, m)
		eventually(t, "every server has voted for the lock", func() bool {
			if _, err := l.Extend(t.Context(), lease); err != nil {
				t.Fatalf("extend: %v", err)
			}
			return strings.Contains(server.Get(t.Context(), redisbackend.DefaultPrefix+"{k}").Val(), lease.ID)
		})
	}

	// A minority that was wiped does not vote. The other two still hold the lock.
	if err := group.Members[0].Wipe(t.Context()); err != nil {
		t.Fatal(err)
	}
	wantExtend(t, l, lease, nil) // the restart may have used up much of the TTL
	if err := group.Members[1].Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	other := openRedlock(t, group.URL+"?quarantine=4s&durable=true")
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	if _, err := other.Acquire(ctx, lasting(try("new"), ttl)); err == nil {
		t.Error("granted by one server, one without memory, and one that hangs")
	}
	if err := group.Members[1].Resume(t.Context()); err != nil {
		t.Fatal(err)
	}
	if _, err := other.Acquire(t.Context(), lasting(try("k"), ttl)); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("an acquire of a held key: %v", err)
	}
	release(t, l, lease)

	// All of them are emptied while they run.
	for _, m := range group.Members {
		if err := direct(t, m).FlushAll(t.Context()).Err(); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := l.Acquire(t.Context(), lasting(try("k"), ttl)); err == nil || errors.Is(err, locker.ErrHeld) {
		t.Errorf("an acquire from servers without memory: %v", err)
	}
	if next := acquire(t, l, lasting(request("k"), ttl)); next.Token <= lease.Token {
		t.Errorf("token %d after %d", next.Token, lease.Token)
	}
}

// A restart starts a quarantine unless the servers are durable.
func TestRedlockRestart(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, durable := range []bool{false, true} {
		t.Run(fmt.Sprint("durable ", durable), func(t *testing.T) {
			t.Parallel()
			group := servertest.RedisServers(t, 3)
			l := redlock(t, group, fmt.Sprint("quarantine=70s&durable=", durable))
			lease := acquire(t, l, try("k"))
			if err := group.Each(func(s *servertest.Server) error { return s.Crash(t.Context()) }); err != nil {
				t.Fatal(err)
			}
			// What it still knows it keeps in either case.
			eventually(t, "the lock is extended", func() bool { _, err := l.Extend(t.Context(), lease); return err == nil })
			_, err := l.Acquire(t.Context(), try("new"))
			if granted := err == nil; granted != durable {
				t.Errorf("an acquire after a restart: %v", err)
			}
			if early := l.Capabilities().EarlyFree; (early == 0) != durable {
				t.Errorf("EarlyFree is %v", early)
			}
		})
	}
}

// The quarantine starts no earlier than the new process, although Redis rounds its uptime to
// seconds.
func TestRedlockQuarantineCountsFromTheStart(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	second := func(part time.Duration) { // waits until so much of a second has passed
		rest(t.Context(), time.Until(time.Now().Add(-part).Truncate(time.Second).Add(time.Second+part)))
	}
	second(500 * time.Millisecond) // a start in the second half of one, and a look at it in the first half of the next
	killed := time.Now()
	if err := group.Each(func(s *servertest.Server) error { return s.Crash(t.Context()) }); err != nil {
		t.Fatal(err)
	}
	second(0)
	openRedlock(t, group.URL)
	for _, m := range group.Members {
		server := direct(t, m)
		run := transport.Info(server.Info(t.Context(), "server").Val()).Field("run_id")
		var marker string
		eventually(t, "the new process is marked", func() bool { // Open needs only a majority
			marker = server.Get(t.Context(), "locker:memory").Val()
			return strings.HasPrefix(marker, run+" ")
		})
		_, since, _ := strings.Cut(marker, " ")
		if micros, err := strconv.ParseInt(since, 10, 64); err != nil || time.UnixMicro(micros).Before(killed) {
			t.Errorf("the server says %q: that is %v before it was killed", marker, killed.Sub(time.UnixMicro(micros)))
		}
	}
}

// Two voters are down and two other servers are back, so only one reachable server has the lock.
func TestRedlockReleaseWhenOthersAreUp(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	l := redlock(t, group, "durable=true")
	all := func(members []*servertest.Server, do func(*servertest.Server, context.Context) error) {
		for _, m := range members {
			if err := do(m, t.Context()); err != nil {
				t.Fatal(err)
			}
		}
	}
	all(group.Members[3:], (*servertest.Server).Kill)
	lease := acquire(t, l, try("k"))
	all(group.Members[3:], (*servertest.Server).Start)
	all(group.Members[:2], (*servertest.Server).Kill)
	eventually(t, "the lock is released", func() bool { // once the connections are there again
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		return l.Release(ctx, lease) == nil
	})
}

// Extend restores the lock on servers that were down, but only while it has a majority.
func TestRedlockRepairs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	l := redlock(t, group, "durable=true")
	down := group.Members[3:]
	for _, m := range down {
		if err := m.Kill(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	lease := acquire(t, l, try("k"))
	for _, m := range down {
		if err := m.Start(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	var servers []*redis.Client
	for _, m := range group.Members {
		servers = append(servers, direct(t, m))
	}
	votes := func() (n int) {
		for _, s := range servers {
			if s.GetRange(t.Context(), "locker:{k}", 67, 67+int64(len(lease.ID))-1).Val() == lease.ID {
				n++
			}
		}
		return n
	}
	if n := votes(); n != 3 {
		t.Fatalf("%d servers have voted, want 3", n)
	}
	eventually(t, "all servers know the lock", func() bool {
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Fatalf("extend: %v", err)
		}
		return votes() == 5
	})

	for _, s := range servers[:3] {
		if err := s.Del(t.Context(), "locker:{k}").Err(); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("extend of a lock that most servers have forgotten: %v", err)
	}
	if n := votes(); n != 2 {
		t.Errorf("%d servers know the lock after that, want 2", n)
	}
}

// A hung minority delays no call.
func TestRedlockHungMinority(t *testing.T) {
	servertest.Long(t)
	// Not parallel: the conformance suites would delay the calls that this test times.
	group := servertest.RedisServers(t, 5)
	// A call that waited for the minority would take half a second, until its Locker has noticed the
	// hang. With several Lockers, that adds up to far more than a stall of the machine.
	var pairs [6][2]locker.Locker
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	for i := range pairs {
		pairs[i] = [2]locker.Locker{openRedlock(t, group.URL+"?durable=true"), openRedlock(t, group.URL+"?durable=true")}
	}
	for _, m := range group.Members[:2] {
		if err := m.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	totals := make(map[string]time.Duration)
	timed := func(what string, call func()) {
		began := time.Now()
		call()
		totals[what] += time.Since(began)
	}
	for i, pair := range append(pairs[:], pairs[0], pairs[0]) { // the first pair again, as the hang lasts
		l, other := pair[0], pair[1]
		key := fmt.Sprint(i)
		var lease locker.Lease
		timed("acquire", func() { lease = acquire(t, l, try(key)) })
		timed("extend", func() { wantExtend(t, l, lease, nil) })
		timed("refusal", func() { wantExcluded(t, other, try(key)) })
		timed("release", func() { release(t, l, lease) })
		broken := acquire(t, l, try("broken "+key))
		timed("break", func() {
			if err := other.(locker.Breaker).Break(t.Context(), locker.Holding{Key: broken.Key, Token: broken.Token}); err != nil {
				t.Errorf("break: %v", err)
			}
		})
	}
	t.Logf("the calls took %v", totals)
	for what, total := range totals {
		if total > 2*time.Second {
			t.Errorf("the calls of %s took %v together", what, total)
		}
	}
}

// A granted request may be queued on a server that had not seen the previous release. Its own
// release must dequeue it there.
func TestRedlockGrantLeavesNoQueue(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	lockers := []locker.Locker{redlock(t, group, "durable=true"), openRedlock(t, group.URL+"?durable=true")}
	for i := range 500 {
		l := lockers[i%2]
		release(t, l, acquire(t, l, request(fmt.Sprint(i/4))))
	}
	soon := time.Now().Add(5 * time.Second) // the last releases are on their way; queues vanish by themselves after 14 s
	for _, m := range group.Members {
		server := direct(t, m)
		for {
			queues, err := server.Keys(t.Context(), "*:order").Result()
			if err != nil {
				t.Fatal(err)
			}
			if len(queues) == 0 {
				break
			}
			if time.Now().After(soon) {
				t.Errorf("nobody waits, and %s has %d queues", m.Addr, len(queues))
				break
			}
		}
	}
}

// Tokens grow when servers have seen different ones.
func TestRedlockTokensAreWrittenBack(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	l := redlock(t, group, "durable=true")
	ahead := uint64(time.Now().Add(time.Hour).UnixMicro())
	for i, m := range group.Members {
		state := fmt.Sprintf("%016d %016d %016d %010d 0000 \x7f - ", ahead+uint64(100*i), 0, 0, 0)
		if err := direct(t, m).Set(t.Context(), "locker:{k}", state, time.Hour).Err(); err != nil {
			t.Fatal(err)
		}
	}
	// Servers 0 and 1 are not asked: the token of the others must be greater than theirs.
	for _, m := range group.Members[:2] {
		if err := m.Pause(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	lease := acquire(t, l, try("k"))
	if lease.Token != ahead+401 {
		t.Errorf("token %d, want the greatest of the votes, %d", lease.Token, ahead+401)
	}
	for _, m := range group.Members[2:] {
		if token := direct(t, m).GetRange(t.Context(), "locker:{k}", 0, 15).Val(); token != fmt.Sprintf("%016d", lease.Token) {
			t.Errorf("server %s has token %s, want %d", m.Addr, token, lease.Token)
		}
	}
	release(t, l, lease)
	if next := acquire(t, l, try("k")); next.Token <= lease.Token {
		t.Errorf("token %d after %d", next.Token, lease.Token)
	}
}

func TestRedlockForget(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	l := redlock(t, group, "durable=true")
	forget := func() error { return l.(*redisbackend.Redlock).Forget(t.Context(), "k") }
	req := try("k")
	lease := acquire(t, l, req)
	if err := forget(); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("forgetting a held key: %v, want ErrHeld", err)
	}
	release(t, l, lease)
	if err := forget(); err != nil {
		t.Fatal(err)
	}
	known := 0
	for _, m := range group.Members {
		if direct(t, m).PTTL(t.Context(), "locker:{k}").Val() > 15*time.Second {
			known++
		}
	}
	if known > 1 { // one may have been busy
		t.Errorf("%d of 3 servers know the key after Forget", known)
	}
	if late, err := l.Acquire(t.Context(), req); err == nil {
		t.Errorf("a late copy of the last request is granted after Forget: %+v", late)
	}
	if next := acquire(t, l, try("k")); next.Token <= lease.Token {
		t.Errorf("token %d follows %d after Forget", next.Token, lease.Token)
	}
}

// carries reports whether data invokes the script of call.
func carries(data []byte, call script.Call) bool {
	_, sha := call.Script()
	return bytes.Contains(data, []byte(sha))
}

// Two servers have missed a release, and the deciding third one replies late. The request is
// retried.
func TestRedlockAsksOnceMore(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 5)
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	late, yield := group.Members[2], newStore(t).Yield(script.Vote{})
	resume := sync.OnceFunc(func() {
		if err := late.Resume(t.Context()); err != nil {
			t.Error(err)
		}
	})
	var yielded atomic.Bool // the first attempt has failed
	l := openRedlockConfig(t, group.URL+"?durable=true", locker.Config{Dial: tap{beforeWrite: func(_ string, data []byte) {
		if carries(data, yield) {
			yielded.Store(true)
		}
		if yielded.Load() {
			resume() // blocks the second attempt until the server runs
		}
	}}.dial})
	now := time.Now()
	state := fmt.Sprintf("%016d %016d %016d %010d 0000 old elsewhere 1 label", now.UnixMicro(), now.Add(long).UnixMicro(), 0, now.Add(24*time.Hour).Unix())
	for _, m := range group.Members[:2] {
		if err := direct(t, m).Set(t.Context(), redisbackend.DefaultPrefix+"{k}", state, time.Hour).Err(); err != nil {
			t.Fatal(err)
		}
	}
	if err := late.Pause(t.Context()); err != nil {
		t.Fatal(err)
	}
	release(t, l, acquire(t, l, try("k")))
}

// A promoted replica has its primary's marker and a long uptime, but may lack the latest votes.
func TestRedlockPromotedReplica(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	for _, params := range []string{"quarantine=2s", "quarantine=2s&durable=true"} {
		t.Run(params, func(t *testing.T) {
			t.Parallel()
			group := servertest.RedisServers(t, 3)
			redistest.Remember(t, group, redisbackend.DefaultPrefix)
			heir := start(t, "--replicaof", strings.ReplaceAll(group.Members[0].Addr, ":", " "))
			heirs := direct(t, heir)
			eventually(t, "the replica has the marker", func() bool {
				return heirs.Get(t.Context(), redisbackend.DefaultPrefix+"memory").Val() != ""
			})
			time.Sleep(4 * time.Second)
			if err := heirs.ReplicaOf(t.Context(), "NO", "ONE").Err(); err != nil {
				t.Fatal(err)
			}
			if err := group.Members[1].Kill(t.Context()); err != nil {
				t.Fatal(err)
			}
			l := openRedlock(t, "redlock://"+heir.Addr+","+group.Members[1].Addr+","+group.Members[2].Addr+"?"+params)
			req := try("k")
			req.TTL = time.Second
			if _, err := l.Acquire(t.Context(), req); err == nil || !strings.Contains(err.Error(), "2 are needed") && !strings.Contains(err.Error(), "grant nothing") {
				t.Errorf("an acquire from one server and one that may have forgotten: %v", err)
			}
		})
	}
}

// Servers whose clocks are set back sit out one quarantine, not the length of the step.
func TestRedlockClocksSetBack(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	l := redlock(t, group, "quarantine=1s")
	for _, m := range group.Members {
		server, marker := direct(t, m), redisbackend.DefaultPrefix+"memory"
		run, _, _ := strings.Cut(server.Get(t.Context(), marker).Val(), " ")
		if err := server.Set(t.Context(), marker, fmt.Sprint(run, " ", time.Now().Add(time.Hour).UnixMicro()), 0).Err(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	req := request("k")
	req.TTL = 500 * time.Millisecond
	if _, err := l.Acquire(ctx, req); err != nil {
		t.Error(err)
	}
}

// A server that has lost a vote must not vote again before that lease ends.
func TestRedlockTTLWithinTheQuarantine(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	l := redlock(t, servertest.RedisServers(t, 3), "quarantine=10s")
	req := try("k")
	req.TTL = 10 * time.Second
	if _, err := l.Acquire(t.Context(), req); err == nil || !strings.Contains(err.Error(), "quarantine=11s") {
		t.Errorf("a TTL of %v with a quarantine as long: %v", req.TTL, err)
	}
	req.TTL = 9 * time.Second
	release(t, l, acquire(t, l, req))
}

// A server that had voted for a rival gets the lock soon after the grant.
func TestRedlockTellsThoseThatRefused(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.RedisServers(t, 3)
	redistest.Remember(t, group, redisbackend.DefaultPrefix)
	third := group.Members[2]
	refuses := direct(t, third)
	state := redisbackend.DefaultPrefix + "{k}"
	alone := open(t, third.URL) // holds the lock on that server only
	lease := acquire(t, alone, try("k"))

	// The refusal precedes the other votes, and the rival's release precedes the repair.
	refused, markRefused := context.WithCancel(t.Context())
	defer markRefused()
	released, markReleased := context.WithCancel(t.Context())
	defer markReleased()
	req, repair := try("k"), newStore(t).Repair(script.Vote{}, 0, 0)
	l := openRedlockConfig(t, group.URL, locker.Config{Dial: tap{
		afterRead: func(_ string, data []byte) {
			if bytes.Contains(data, []byte(lease.ID)) {
				markRefused()
			}
		},
		beforeWrite: func(addr string, data []byte) {
			if carries(data, repair) {
				<-released.Done()
			} else if addr != third.Addr && bytes.Contains(data, []byte(req.ID)) {
				<-refused.Done()
			}
		},
	}.dial})
	held := acquire(t, l, req)
	release(t, alone, lease)
	markReleased()
	eventually(t, "the server that has refused knows the lock", func() bool {
		return strings.Contains(refuses.Get(t.Context(), state).Val(), held.ID)
	})
	release(t, l, held)
}
