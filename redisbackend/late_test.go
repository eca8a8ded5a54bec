package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend"
)

// twoLinks opens a Backend whose new connections use a second network after useSecond is called.
// Requests held by the first network can then arrive late.
func twoLinks(t *testing.T, server *servertest.Server) (b *redisbackend.Backend, first *conformance.Network, useSecond func()) {
	t.Helper()
	first, second := conformance.NewNetwork(), conformance.NewNetwork()
	t.Cleanup(func() { _ = errors.Join(first.Close(), second.Close()) })
	var dialed, switched atomic.Bool
	b = openConfig(t, server.URL, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		switch {
		case switched.Load():
			return second.DialContext(ctx, network, addr)
		case dialed.Swap(true): // the pool may dial a spare, which would share the fault
			return nil, errors.New("the first network carries only one connection")
		}
		return first.DialContext(ctx, network, addr)
	}})
	return b, first, func() { switched.Store(true) }
}

// land delivers the held requests and waits until the server has processed them.
func land(t *testing.T, link *conformance.Network) {
	t.Helper()
	if err := link.Land(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// A hung poll is retried and granted. The first copy arrives after the lease has expired.
func TestLateCopyAfterTheLeaseExpired(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, link, useSecond := twoLinks(t, server)
	other := open(t, server.URL)
	held := acquire(t, other, try("k"))

	req := request("k")
	req.TTL = time.Second
	answer := make(chan locker.Lease, 1)
	go func() {
		lease, err := b.Acquire(t.Context(), req)
		if err != nil {
			t.Error(err)
		}
		answer <- lease
	}()
	eventually(t, "the request waits", func() bool { return waiters(t, other, "k") == 1 })
	link.Hold()
	useSecond()
	release(t, other, held)
	lease := <-answer
	if t.Failed() {
		t.FailNow()
	}

	var next locker.Lease
	eventually(t, "the lease has expired", func() (free bool) {
		var err error
		next, err = other.Acquire(t.Context(), try("k"))
		return err == nil
	})
	release(t, other, next)
	land(t, link)
	link.Heal() // the first connection has replied, and is used again
	if held, err := other.Inspect(t.Context(), "k"); err != nil || held.ID == req.ID {
		t.Errorf("the request was granted twice: %+v, %v", held, err)
	}
	if _, err := b.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend of the lost lease: %v", err)
	}
	if err := b.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Release of the lost lease: %v", err)
	}
}

// A failed request is retried with the same ID. The first copy arrives after the release.
func TestLateCopyOfARepeatedRequest(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, link, useSecond := twoLinks(t, server)
	other := open(t, server.URL)
	req := try("k")
	link.Hold()
	ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
	defer cancel()
	if _, err := b.Acquire(ctx, req); err == nil {
		t.Fatal("granted over a link that holds all requests")
	}
	useSecond()
	var lease locker.Lease
	eventually(t, "the request is granted over another connection", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var err error
		lease, err = b.Acquire(ctx, req)
		return err == nil
	})
	release(t, b, lease)
	release(t, b, acquire(t, b, try("k"))) // the next holder, of the same Backend
	land(t, link)
	if held, err := other.Inspect(t.Context(), "k"); err != nil || held.ID == req.ID {
		t.Errorf("a released request holds the lock: %+v, %v", held, err)
	}
}

// A NoWait request times out, and its retry is refused. The first copy arrives when the lock is
// free.
func TestLateCopyOfARefusedRequest(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, link, useSecond := twoLinks(t, server)
	other := open(t, server.URL)
	held := acquire(t, other, request("k"))
	link.Hold()
	useSecond()
	req := try("k")
	_, err := b.Acquire(t.Context(), req)
	if _, plain := err.(*locker.HeldError); plain || !errors.Is(err, locker.ErrHeld) { //nolint:errorlint // callers do not withdraw after a plain one
		t.Fatalf("an Acquire of a lock that is held: %v", err)
	}
	release(t, b, cleanUp(req))
	release(t, other, held)
	land(t, link)
	if holding, err := other.Inspect(t.Context(), "k"); err != nil || holding.Token != 0 {
		t.Errorf("a refused request holds the lock: %+v, %v", holding, err)
	}
}

// A withdrawal's tombstone outlasts TCP retransmission, whoever holds the lock next.
func TestWithdrawalsAreRemembered(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, admin := open(t, server.URL), direct(t, server)
	waiting, holding := request("k"), request("k")
	acquire(t, b, holding)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := b.Acquire(ctx, waiting); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	release(t, b, cleanUp(waiting))
	release(t, b, cleanUp(holding))
	for range 2 {
		release(t, b, acquire(t, b, request("k")))
	}
	expired := request("k")
	expired.TTL = 50 * time.Millisecond
	acquire(t, b, expired)
	release(t, b, acquire(t, b, request("k")))
	release(t, b, cleanUp(expired))
	for _, req := range []locker.Request{waiting, holding, expired} {
		if left := admin.PTTL(t.Context(), "locker:{k}:gone:"+req.ID).Val(); left < 110*time.Second {
			t.Errorf("a withdrawn request is remembered for %v more", left)
		}
	}
}

// impatientConn is a connection whose reads time out early once hung is set.
type impatientConn struct {
	net.Conn
	hung *atomic.Bool
}

func (c impatientConn) SetReadDeadline(deadline time.Time) error {
	if soon := time.Now().Add(100 * time.Millisecond); c.hung.Load() && deadline.After(soon) {
		deadline = soon
	}
	return c.Conn.SetReadDeadline(deadline)
}

// retrying opens a Backend on a client that is set to retry. Its first connection holds all
// requests, and soon times out.
func retrying(t *testing.T, server *servertest.Server) (b *redisbackend.Backend, first *conformance.Network) {
	t.Helper()
	first, second := conformance.NewNetwork(), conformance.NewNetwork()
	t.Cleanup(func() { _ = errors.Join(first.Close(), second.Close()) })
	var switched atomic.Bool
	client := redis.NewClient(&redis.Options{
		Addr: server.Addr, MaxRetries: 3,
		Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if switched.Load() {
				return second.DialContext(ctx, network, addr)
			}
			conn, err := first.DialContext(ctx, network, addr)
			if err != nil {
				return nil, err
			}
			return impatientConn{conn, &switched}, nil
		},
	})
	t.Cleanup(func() { _ = client.Close() })
	b, err := redisbackend.New(t.Context(), client, redisbackend.Options{SkipRecovery: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	waiters(t, b, "k") // makes the first connection
	first.Hold()
	switched.Store(true)
	return b, first
}

// The first copy lands after the release.
func TestLateCopyByAClientThatRetries(t *testing.T) {
	t.Parallel()
	b, link := retrying(t, start(t))
	req := try("k")
	release(t, b, acquire(t, b, req))
	release(t, b, acquire(t, b, try("k"))) // the next holder, of the same Backend
	land(t, link)
	if held, err := b.Inspect(t.Context(), "k"); err != nil || held.ID == req.ID {
		t.Errorf("a released request holds the lock: %+v, %v", held, err)
	}
}

// The retry is refused, and the caller must learn that the first copy may still arrive.
func TestRefusedCopyByAClientThatRetries(t *testing.T) {
	t.Parallel()
	server := start(t)
	b, _ := retrying(t, server)
	acquire(t, open(t, server.URL), request("k"))
	for _, plain := range []bool{false, true} { // the second request is sent once
		_, err := b.Acquire(t.Context(), try("k"))
		if _, got := err.(*locker.HeldError); got != plain || !errors.Is(err, locker.ErrHeld) { //nolint:errorlint // see above
			t.Errorf("got %v, want a plain ErrHeld: %t", err, plain)
		}
	}
}

// The first waiter is dead when the lock is released. Those behind it are alive, and come before a newcomer.
func TestNewcomerDoesNotOvertakeTheLiving(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, newcomer := open(t, server.URL), open(t, server.URL)
	held := acquire(t, holder, request("k"))
	second, third := open(t, server.URL), open(t, server.URL)
	deadWaiter(t, server)
	secondGrant := wait(t.Context(), t, second, request("k"), 2)
	thirdGrant := wait(t.Context(), t, third, request("k"), 3)
	release(t, holder, held)
	time.Sleep(320 * time.Millisecond) // more than the grace of the first
	if _, err := newcomer.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("a newcomer got %v, want ErrHeld", err)
	}
	// A stall can cost the second waiter its position. TestLiveWaiterKeepsItsPosition checks their order.
	eventually(t, "a waiter is granted the lock", func() bool { return len(secondGrant)+len(thirdGrant) > 0 })
	if len(secondGrant) == 0 {
		second, secondGrant, third, thirdGrant = third, thirdGrant, second, secondGrant
	}
	release(t, second, granted(t, secondGrant, eventTimeout).lease)
	release(t, third, granted(t, thirdGrant, eventTimeout).lease)
}

// A hundred waiters died together. Those behind them are alive, and come before a newcomer.
func TestNewcomerDoesNotOvertakeBehindManyDead(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, newcomer, admin := open(t, server.URL), open(t, server.URL), direct(t, server)
	held := acquire(t, holder, request("k"))
	var dead []redis.Z
	for i := range 120 {
		dead = append(dead, redis.Z{Score: float64(time.Now().UnixMicro()), Member: fmt.Sprintf("dead-%d nowhere", i)})
	}
	for _, set := range []string{"locker:{k}:order", "locker:{k}:seen"} {
		if err := admin.ZAdd(t.Context(), set, dead...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	waiting := wait(ctx, t, open(t, server.URL), request("k"), len(dead)+1)
	stop() // from here on the test itself says when the waiter polls
	<-waiting
	alive := admin.ZRange(t.Context(), "locker:{k}:order", -1, -1).Val()[0]
	release(t, holder, held)
	for range 3 {
		if err := admin.ZAdd(t.Context(), "locker:{k}:seen", redis.Z{Score: float64(time.Now().UnixMicro()), Member: alive}).Err(); err != nil {
			t.Fatal(err)
		}
		if _, err := newcomer.Acquire(t.Context(), try("k")); !errors.Is(err, locker.ErrHeld) {
			t.Fatalf("a newcomer got %v before a waiter that has just polled, want ErrHeld", err)
		}
		time.Sleep(320 * time.Millisecond) // more than the grace of those before
	}
	var next locker.Lease
	eventually(t, "the newcomer comes after a waiter that has died too", func() (granted bool) {
		var err error
		next, err = newcomer.Acquire(t.Context(), try("k"))
		return err == nil
	})
	release(t, newcomer, next)
}

func TestExtendRefusesTTLsThatNoLeaseHas(t *testing.T) {
	t.Parallel()
	b := open(t, start(t).URL)
	lease := acquire(t, b, request("k"))
	for _, ttl := range []time.Duration{0, -time.Second, locker.MaxTTL + 1} {
		odd := lease
		odd.TTL = ttl
		if _, err := b.Extend(t.Context(), odd); err == nil || errors.Is(err, locker.ErrLost) {
			t.Errorf("Extend with a TTL of %v: %v", ttl, err)
		}
	}
	if _, err := b.Extend(t.Context(), lease); err != nil {
		t.Errorf("the lease was not left alone: %v", err)
	}
}

// The pooled connections have died silently, but new ones work.
func TestAcquireOverDeadConnections(t *testing.T) {
	t.Parallel()
	b, link, useSecond := twoLinks(t, start(t))
	link.Delay(6*time.Millisecond, 6*time.Millisecond) // else they would be given up after a moment
	release(t, b, acquire(t, b, request("k")))
	link.Cut()
	useSecond()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	if _, err := b.Acquire(ctx, try("k")); err != nil {
		t.Error(err)
	}
}

// A pool of two has one connection for scripts. If it dies, the next renewal does not wait for the
// first one's deadline.
func TestExtendOverADeadConnection(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	server.URL += "?pool_size=2"
	b, link, useSecond := twoLinks(t, server)
	lease := acquire(t, b, request("k"))
	link.Cut()
	useSecond()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	first, sent := make(chan error, 1), link.Naming(lease.ID)
	go func() {
		_, err := b.Extend(ctx, lease)
		first <- err
	}()
	eventually(t, "the first renewal is sent", func() bool { return sent() > 0 })
	if _, err := b.Extend(ctx, lease); err != nil {
		t.Error(err)
	}
	cancel()
	t.Logf("the first one: %v", <-first)
}

// Break must not return ErrLost for a lock that it broke itself.
func TestBreakByAClientThatRetries(t *testing.T) {
	t.Parallel()
	server := start(t)
	link := conformance.NewNetwork()
	t.Cleanup(func() { _ = link.Close() })
	client := redis.NewClient(&redis.Options{Addr: server.Addr, MaxRetries: 3, Dialer: link.DialContext})
	t.Cleanup(func() { _ = client.Close() })
	b, err := redisbackend.New(t.Context(), client, redisbackend.Options{SkipRecovery: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	lease := acquire(t, open(t, server.URL), request("k"))
	if err := b.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token + 1}); !errors.Is(err, locker.ErrLost) { // the server knows the script by now
		t.Fatal(err)
	}
	swallowed := link.SwallowReply()
	err = b.Break(t.Context(), locker.Holding{Key: "k", ID: lease.ID, Token: lease.Token})
	<-swallowed
	if err == nil || errors.Is(err, locker.ErrLost) {
		t.Errorf("Break, whose first answer was lost: %v, want an error that leaves it open", err)
	}
	if err := b.Break(t.Context(), locker.Holding{Key: "k", Token: lease.Token}); !errors.Is(err, locker.ErrLost) {
		t.Errorf("the next Break: %v, want ErrLost", err)
	}
}
