package redisbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/redistest"
	"github.com/locker/locker/redisbackend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// patient returns a request whose handoff window stays open on a busy machine.
func patient(key string) locker.Request { return lasting(request(key), time.Hour) }

// receiver is a Backend that has subscribed, and whose offers last while a test runs.
type receiver struct {
	*redisbackend.Backend
	polls atomic.Int32 // that it has sent
}

func newReceiver(t *testing.T, rawURL string, afterRead func(data []byte)) *receiver {
	t.Helper()
	r := new(receiver)
	var listening atomic.Bool
	r.Backend = redistest.Open(t, rawURL, locker.Config{Dial: tap{
		beforeWrite: func(_ string, data []byte) { r.polls.Add(int32(bytes.Count(data, []byte("\r\npoll\r\n")))) },
		afterRead: func(_ string, data []byte) {
			if bytes.Contains(data, []byte("locker:notices:")) {
				listening.Store(true)
			}
			if afterRead != nil {
				afterRead(data)
			}
		},
	}.dial})
	r.SetHandoffWindow(long)
	ctx, cancel := context.WithTimeout(t.Context(), eventTimeout)
	defer cancel()
	ping := request(hint.PingPrefix + "subscribe") // a recovering server grants it too
	lease, err := r.Acquire(ctx, ping)
	servertest.Must(t, err)
	release(t, r, lease)
	eventually(t, "the Backend has subscribed", listening.Load)
	return r
}

// handOver releases held to a waiter, and reports whether that has taken its lease without a poll.
func handOver(t *testing.T, holder locker.Locker, held locker.Lease, waiting <-chan answer) (_ locker.Lease, withoutPoll bool) {
	t.Helper()
	released := time.Now()
	release(t, holder, held)
	lease := granted(t, waiting, eventTimeout).lease
	return lease, lease.Start.Before(released)
}

func holding(t *testing.T, l *redisbackend.Backend, key string) locker.Holding {
	t.Helper()
	h, err := l.Inspect(t.Context(), key)
	servertest.Must(t, err)
	return h
}

func TestHandoffNeedsNoRequest(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, waiter := open(t, server.URL), newReceiver(t, servertest.SkipRecovery(server.URL), nil)
	held := acquire(t, holder, request("k"))
	req := patient("k")
	req.Holder = "a b,%20\t\n\x7f é+"
	waiting := wait(t.Context(), t, waiter.Backend, req, 1)
	time.Sleep(200 * time.Millisecond) // a lease that counted from the poll would lack this

	released := time.Now()
	lease, withoutPoll := handOver(t, holder, held, waiting)
	if !withoutPoll || lease.TTL != req.TTL || lease.Token <= held.Token {
		t.Errorf("the release of token %d has led to %+v; without a poll: %t", held.Token, lease, withoutPoll)
	}
	h := holding(t, holder, "k")
	if h.Token != lease.Token || h.Holder != req.Holder || h.Waiters != 0 {
		t.Errorf("the server has %+v, and the waiter %+v", h, lease)
	}
	if ends := time.Now().Add(h.Remaining); ends.Before(released.Add(req.TTL - time.Millisecond)) {
		t.Errorf("the lease ends %v after the release, want the whole TTL", ends.Sub(released))
	}
	wantExtend(t, waiter, lease, nil)
	release(t, waiter, lease)
}

// The server may have granted the lock right after the poll, however late the notice comes.
func TestHandoffCountsFromThePoll(t *testing.T) {
	t.Parallel()
	server := start(t)
	const delay = 300 * time.Millisecond
	waiter := newReceiver(t, servertest.SkipRecovery(server.URL), delayNotices(delay))
	holder := open(t, server.URL)
	held := acquire(t, holder, request("k"))
	lease, _ := handOver(t, holder, held, wait(t.Context(), t, waiter.Backend, patient("k"), 1))
	h := holding(t, holder, "k")
	if early := lease.Start.Add(lease.TTL).Sub(time.Now().Add(h.Remaining)); early > 0 {
		t.Errorf("the server's lease ends %v before the holder's", early)
	}
}

func delayNotices(d time.Duration) func([]byte) {
	return func(data []byte) {
		if bytes.Contains(data, []byte("\r\ngrant ")) {
			time.Sleep(d)
		}
	}
}

func TestLateNoticeIsConfirmed(t *testing.T) {
	t.Parallel()
	server := start(t)
	const ttl = 5 * time.Second
	waiter := newReceiver(t, servertest.SkipRecovery(server.URL), delayNotices(ttl/10))
	holder := open(t, server.URL)
	held := acquire(t, holder, request("k"))
	if _, withoutPoll := handOver(t, holder, held, wait(t.Context(), t, waiter.Backend, lasting(request("k"), ttl), 1)); withoutPoll {
		t.Error("the waiter has taken a lease of which a tenth had passed")
	}
}

func TestRequestsThatTakeNoHandoff(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, waiter := open(t, server.URL), newReceiver(t, servertest.SkipRecovery(server.URL), nil)
	timed := hint.With(t.Context(), func(c *hint.Call) { c.TimedHold = true })
	for name, c := range map[string]struct {
		ctx              context.Context //nolint:containedctx // it carries the hint
		noExtend, shared bool
	}{
		"a timed hold": {ctx: timed},
		"no heartbeat": {ctx: t.Context(), noExtend: true},
		"a reader":     {ctx: t.Context(), shared: true},
	} {
		req := patient(name)
		req.NoExtend = c.noExtend
		req.Shared = c.shared
		held := acquire(t, holder, request(name))
		if _, withoutPoll := handOver(t, holder, held, wait(c.ctx, t, waiter.Backend, req, 1)); withoutPoll {
			t.Errorf("%s: the lease starts before the release", name)
		}
	}
}

// puppet is a waiter that sends only the polls that a test asks for.
type puppet struct {
	t        *testing.T
	server   *servertest.Server
	store    *script.Store
	req      locker.Request
	recovery script.Recovery
}

func newPuppet(t *testing.T, server *servertest.Server, req locker.Request) *puppet {
	return &puppet{t: t, server: server, store: newStore(t), req: req}
}

func (p *puppet) poll(window time.Duration) script.Reply {
	p.t.Helper()
	reply, err := transport.Eval(p.t.Context(), direct(p.t, p.server), p.store.Offer(p.req, script.Poll, p.recovery, window))
	servertest.Must(p.t, err)
	return reply
}

// listen subscribes until stop is called, or the test ends.
func (p *puppet) listen() (stop func()) {
	p.t.Helper()
	admin := direct(p.t, p.server)
	sub := admin.Subscribe(p.t.Context(), p.store.Channel())
	p.t.Cleanup(func() { _ = sub.Close() })
	_, err := sub.Receive(p.t.Context())
	servertest.Must(p.t, err)
	return func() {
		servertest.Must(p.t, sub.Close())
		eventually(p.t, "the server has seen the process end", func() bool {
			return admin.PubSubNumSub(p.t.Context(), p.store.Channel()).Val()[p.store.Channel()] == 0
		})
	}
}

func TestHandoffConditions(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder := open(t, server.URL)
	for name, c := range map[string]struct {
		handed bool
		before func(p *puppet, die func())
	}{
		"fresh offer": {true, func(p *puppet, _ func()) { p.poll(long) }},
		"another waiter arrives": {true, func(p *puppet, _ func()) {
			p.poll(long)
			newPuppet(p.t, server, request(p.req.Key)).poll(long)
		}},
		"old offer": {false, func(p *puppet, _ func()) {
			p.poll(time.Millisecond)
			time.Sleep(5 * time.Millisecond)
		}},
		"killed": {false, func(p *puppet, die func()) {
			p.poll(long)
			die()
		}},
		"later poll without an offer": {false, func(p *puppet, _ func()) {
			p.poll(long)
			p.poll(0)
		}},
		"not first": {false, func(p *puppet, _ func()) {
			newPuppet(p.t, server, request(p.req.Key)).poll(0)
			p.poll(long)
		}},
		"withdrawn by another Locker": {false, func(p *puppet, _ func()) {
			p.poll(long)
			release(p.t, holder, cleanUp(p.req))
		}},
		"lost its place": {false, func(p *puppet, _ func()) {
			p.poll(long)
			do(p.t, server, "del", p.store.StateKey(p.req.Key)+":order")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			held := acquire(t, holder, request(name))
			p := newPuppet(t, server, request(name))
			c.before(p, p.listen())
			release(t, holder, held)
			if h := holding(t, holder, name); (h.Token != 0) != c.handed {
				t.Errorf("after the release, the key is %+v; want a handoff: %t", h, c.handed)
			}
		})
	}
}

// The server may have lost the release of its holder, and a later grant.
func TestRecoveringServerHandsNothingOver(t *testing.T) {
	t.Parallel()
	server := recovering(t)
	holder := open(t, server.URL)
	held := acquire(t, holder, request("k"))
	p := newPuppet(t, server, request("k"))
	p.recovery.Marker = p.store.Marker("")
	p.listen()
	p.poll(long)
	release(t, holder, held)
	if h := holding(t, holder, "k"); h.Token != 0 {
		t.Errorf("a recovering server has granted %+v", h)
	}
}

// handTo returns a waiter that was handed the lock, and has not seen the notice.
func handTo(t *testing.T, server *servertest.Server, req locker.Request) *puppet {
	t.Helper()
	holder := open(t, server.URL)
	held := acquire(t, holder, request(req.Key))
	p := newPuppet(t, server, req)
	p.listen()
	p.poll(long)
	release(t, holder, held)
	release(t, open(t, server.URL), cleanUp(locker.Request{Key: req.Key, ID: held.ID})) // as after a lost reply
	return p
}

func TestLostNoticeOfAHandoff(t *testing.T) {
	t.Parallel()
	server := start(t)
	other := open(t, server.URL)

	p := handTo(t, server, request("found"))
	h := holding(t, other, "found")
	if reply := p.poll(long); reply.Status != script.OK || reply.Token != h.Token {
		t.Errorf("the next poll gets %+v, but the key is %+v", reply, h)
	}

	p = handTo(t, server, lasting(request("expired"), locker.MinTTL))
	time.Sleep(2 * locker.MinTTL)
	if reply := p.poll(long); reply.Status != script.OK {
		t.Errorf("a poll after the end of a lease that it never heard of gets %+v, want a new lease", reply)
	}

	p = handTo(t, server, lasting(request("overtaken"), locker.MinTTL))
	time.Sleep(2 * locker.MinTTL)
	acquire(t, other, try("overtaken"))
	if reply := p.poll(long); reply.Status != script.Queued {
		t.Errorf("a poll behind the next holder gets %+v, want a place in the queue", reply)
	}
}

// The release grants the lock to a waiter whose poll has had no reply.
func TestHandoffAfterALostReply(t *testing.T) {
	t.Parallel()
	server := start(t)
	queued := make(chan struct{}, 1)
	waiter := newReceiver(t, servertest.SkipRecovery(server.URL), func(data []byte) {
		if bytes.Contains(data, []byte("\r\nqueued\r\n")) {
			queued <- struct{}{}
			time.Sleep(3 * time.Second) // the poll times out after 1.5 s
		}
	})
	holder := open(t, server.URL)
	held := acquire(t, holder, request("k"))
	waiting := make(chan answer, 1)
	go func() {
		lease, err := waiter.Acquire(t.Context(), patient("k"))
		waiting <- answer{lease, err, time.Now()}
	}()
	servertest.Receive(t, queued)

	released := time.Now()
	release(t, holder, held)
	handed := holding(t, holder, "k")
	lease := granted(t, waiting, eventTimeout).lease
	if lease.Token != handed.Token || lease.Start.Before(released) {
		t.Errorf("the release has granted %+v, and the waiter has %+v; want it confirmed by a later poll", handed, lease)
	}
	release(t, waiter, lease)
	acquire(t, holder, try("k"))
}

// The notice is lost with the server, whose successor has the grant.
func TestHandoffOutlastsItsServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	wantClaimed := func(t *testing.T, p *puppet, handed locker.Holding) {
		t.Helper()
		p.recovery.Marker = p.store.Marker("")
		if reply := newPuppet(t, p.server, request("k")).poll(long); reply.Status != script.Queued {
			t.Errorf("a rival gets %+v, want a place in the queue", reply)
		}
		if reply := p.poll(long); reply.Status != script.OK || reply.Token != handed.Token {
			t.Errorf("the next poll gets %+v, but the release has granted %+v", reply, handed)
		}
	}
	t.Run("restart", func(t *testing.T) {
		t.Parallel()
		server := start(t)
		p := handTo(t, server, request("k"))
		handed := holding(t, open(t, server.URL), "k")
		servertest.Must(t, server.Crash(t.Context()))
		wantClaimed(t, p, handed)
	})
	t.Run("promotion", func(t *testing.T) {
		t.Parallel()
		primary := start(t, "--repl-diskless-sync-delay", "0")
		host, port, _ := net.SplitHostPort(primary.Addr)
		replica := start(t, "--replicaof", host, port)
		p := handTo(t, primary, request("k"))
		handed := holding(t, open(t, primary.URL), "k")
		state := p.store.StateKey("k")
		stored, copies := do(t, primary, "get", state), direct(t, replica)
		eventually(t, "the replica has the grant", func() bool { return copies.Get(t.Context(), state).Val() == stored })
		servertest.Must(t, primary.Kill(t.Context()))
		do(t, replica, "replicaof", "no", "one")
		p.server = replica
		wantClaimed(t, p, handed)
	})
}

func TestClaimedHandoffIsNotRevived(t *testing.T) {
	t.Parallel()
	server := start(t)
	const ttl = time.Second
	p := handTo(t, server, lasting(request("k"), ttl))
	if reply := p.poll(long); reply.Status != script.OK {
		t.Fatalf("the poll after the handoff gets %+v", reply)
	}
	time.Sleep(ttl + 10*time.Millisecond)
	if reply := p.poll(long); reply.Status != script.Finished {
		t.Errorf("a late copy of the poll gets %+v", reply)
	}
}

func TestCanceledWaiterGivesUpItsHandoff(t *testing.T) {
	t.Parallel()
	server := start(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	returned := make(chan struct{})
	waiter := newReceiver(t, servertest.SkipRecovery(server.URL), func(data []byte) {
		if bytes.Contains(data, []byte("\r\ngrant ")) {
			cancel()
			<-returned
		}
	})
	holder := open(t, server.URL)
	held, req := acquire(t, holder, request("k")), patient("k")
	waiting := wait(ctx, t, waiter.Backend, req, 1)
	release(t, holder, held)
	a := <-waiting
	close(returned)
	if a.err != nil && errors.Is(a.err, locker.ErrRefused) {
		t.Errorf("Acquire returned %v, after which the caller withdraws nothing", a.err)
	}
	release(t, waiter, cleanUp(req))
	release(t, holder, acquire(t, holder, try("k")))
}

// A notice can be late, and come from a server that has lost the grant since.
func TestNoticeForAnotherPollIsIgnored(t *testing.T) {
	t.Parallel()
	server := start(t)
	admin, waiter := direct(t, server), newReceiver(t, servertest.SkipRecovery(server.URL), nil)
	held, req := acquire(t, open(t, server.URL), try("k")), patient("k")
	waiting := wait(t.Context(), t, waiter.Backend, req, 1)
	before := waiter.polls.Load()
	for _, channel := range admin.PubSubChannels(t.Context(), "*").Val() {
		admin.Publish(t.Context(), channel, fmt.Sprintf("grant %s %d %d", req.ID, held.Token, held.Token+1))
	}
	eventually(t, "the waiter has reacted", func() bool { return waiter.polls.Load() > before || len(waiting) > 0 })
	if len(waiting) > 0 {
		t.Errorf("the wait for a held key has ended with %+v", <-waiting)
	}
}

func TestHandoffNeedsAWitness(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{})
	url := servertest.SkipRecovery(group.URL)
	holder, waiter, careful := open(t, group.URL), newReceiver(t, url, nil), newReceiver(t, url+"&replicas=1", nil)
	takesHandoff := func(r *receiver, key string) bool {
		held := acquire(t, holder, request(key))
		_, withoutPoll := handOver(t, holder, held, wait(t.Context(), t, r.Backend, patient(key), 1))
		return withoutPoll
	}
	attempts := 0
	eventually(t, "a handoff while the Sentinels vouch", func() bool {
		attempts++
		return takesHandoff(waiter, fmt.Sprint("vouched", attempts))
	})
	for n := range 3 {
		if takesHandoff(careful, fmt.Sprint("replicas", n)) {
			t.Error("a lease was taken that the required replicas have not confirmed")
		}
	}

	for _, s := range group.Sentinels {
		servertest.Must(t, s.Kill(t.Context()))
	}
	time.Sleep(4 * time.Second) // their word lasts for 3 s at most
	if takesHandoff(waiter, "unvouched") {
		t.Error("a lease was taken from a primary for which nobody vouches")
	}
}
