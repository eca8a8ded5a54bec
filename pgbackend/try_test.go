package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// One session would take 20 s to serve each of the standbys once.
func TestWaiterWithoutASessionTries(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 1000
	server := start(t)
	var attempts atomic.Int32
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return p, nil
	})
	for i := range standbys {
		acquire(t, holder, try(strconv.Itoa(i)))
	}
	for i := range standbys {
		wait(t.Context(), waiter, request(strconv.Itoa(i)))
	}
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > standbys })

	held := acquire(t, holder, try("k"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	defer time.AfterFunc(8*time.Second, cancel).Stop() // unlike a deadline, this brings no last try
	answered := wait(ctx, waiter, request("k"))
	time.Sleep(500 * time.Millisecond)
	release(t, holder, held)
	granted(t, answered)
}

// A try cannot take a key from readers that overlap, so the writer must still reach the server's queue.
func TestTryingWaiterKeepsItsPlace(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 150 // one session serves them in about 3 s
	server := start(t)
	var mu sync.Mutex
	waitedFor := make(map[string]bool)
	rounds, round := 0, regexp.MustCompile(`EXECUTE locker_wait_\w+\('-?\d+'`)
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		if match := round.Find(p); match != nil && rounds < standbys*4/3 {
			rounds++
			_, key, _ := bytes.Cut(match, []byte("("))
			waitedFor[string(key)] = true
		}
		return p, nil
	})
	for i := range standbys {
		acquire(t, holder, try(strconv.Itoa(i)))
	}
	for i := range standbys {
		wait(t.Context(), waiter, request(strconv.Itoa(i)))
	}
	servertest.Eventually(t, "each key has had one of the first rounds", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(waitedFor) == standbys
	})
}

// Only the waiters whose turn for a session comes during an outage may fail.
func TestFailedTryDoesNotEndTheWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 200
	server := start(t)
	var attempts atomic.Int32
	var down atomic.Bool
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		if down.Load() {
			return nil, &net.OpError{Op: "write", Err: syscall.ECONNRESET}
		}
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return p, nil
	})
	var held []locker.Lease
	for i := range standbys {
		held = append(held, acquire(t, holder, try(strconv.Itoa(i))))
	}
	results := make(chan error, standbys)
	for _, lease := range held {
		go func() {
			_, err := waiter.Acquire(t.Context(), request(lease.Key))
			results <- err
		}()
	}
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > 2*standbys })

	down.Store(true)
	time.Sleep(2 * time.Second) // each tries once, and about 20 get their turn
	down.Store(false)
	for _, lease := range held {
		release(t, holder, lease)
	}
	failed := 0
	for range standbys {
		if servertest.Receive(t, results) != nil {
			failed++
		}
	}
	if failed > standbys/2 {
		t.Errorf("%d of %d waits failed, want at most half", failed, standbys)
	}
}

// The pause outlasts both a call's patience with silence and its wait for a try to be undone.
func TestQueuedWaitsOutlastALongPause(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 60
	server := start(t)
	var attempts atomic.Int32
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return p, nil
	})
	var held []locker.Lease
	for i := range standbys {
		held = append(held, acquire(t, holder, try(strconv.Itoa(i))))
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	results := make(chan error, standbys)
	for _, lease := range held {
		go func() {
			req := request(lease.Key)
			req.TTL = 15 * time.Second
			_, err := waiter.Acquire(ctx, req)
			results <- err
		}()
	}
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > 2*standbys })

	servertest.Must(t, server.Pause(ctx))
	time.Sleep(25 * time.Second)
	servertest.Must(t, server.Resume(ctx))
	for _, lease := range held {
		release(t, holder, lease)
	}
	failed := 0
	for range standbys {
		if servertest.Receive(t, results) != nil {
			failed++
		}
	}
	if failed > standbys/3 {
		t.Errorf("%d of %d waits failed, want only the few whose turn came in the pause", failed, standbys)
	}
}

// The wait's turn for a session never comes, so only its tries meet the outage.
func TestUnansweredTryExplainsATimeout(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 20
	server := start(t)
	var attempts atomic.Int32
	var silent atomic.Bool
	holder, waiter := open(t, server.URL), openDying(t, server.URL+"&waiters=1", func(d *dying, text string) {
		attempts.Add(int32(strings.Count(text, "EXECUTE locker_acquire")))
		d.dead.Store(silent.Load())
	})
	acquire(t, holder, try("k"))
	standBy(t, waiter, holder, standbys)
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > 2*standbys })

	ctx, cancel := context.WithTimeout(t.Context(), 9*time.Second)
	defer cancel()
	req := request("k")
	req.TTL = 4 * time.Second
	answered := wait(ctx, waiter, req)
	servertest.Eventually(t, "the request waits", func() bool { return waiter.AttemptFailed(req.ID) })
	silent.Store(true)
	if err := servertest.Receive(t, answered).err; !errors.Is(err, locker.ErrUnavailable) || errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want ErrUnavailable and not ErrHeld", err)
	}
}

// The waits are canceled before their turn, and without a deadline they have no last try.
func TestLatestTryExplainsAWait(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 300
	server := start(t)
	var attempts atomic.Int32
	var down atomic.Bool
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		if down.Load() {
			return nil, &net.OpError{Op: "write", Err: syscall.ECONNRESET}
		}
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return p, nil
	})
	standBy(t, waiter, holder, standbys)
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > 2*standbys })
	begin := func(key string) (end func() error) {
		acquire(t, holder, try(key))
		ctx, cancel := context.WithCancel(t.Context())
		req := request(key)
		answered := wait(ctx, waiter, req)
		servertest.Eventually(t, "the request waits", func() bool { return waiter.AttemptFailed(req.ID) })
		return func() error {
			cancel()
			return servertest.Receive(t, answered).err
		}
	}
	endFirst, endSecond := begin("first"), begin("second")

	const twoTries = 4 * time.Second // with a margin
	down.Store(true)
	time.Sleep(twoTries)
	if err := endFirst(); !errors.Is(err, syscall.ECONNRESET) || errors.Is(err, locker.ErrHeld) {
		t.Errorf("during the outage: got %v, want its cause and not ErrHeld", err)
	}
	down.Store(false)
	time.Sleep(twoTries)
	if err := endSecond(); !errors.Is(err, locker.ErrHeld) {
		t.Errorf("after the outage: got %v, want ErrHeld", err)
	}
}

// Each try on a dead connection holds up its request until the session has ended.
func TestTriesDoNotPileUpOnADeadConnection(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 100
	server := start(t)
	var attempts, swallowed atomic.Int32
	var killNext atomic.Bool
	holder, waiter := open(t, server.URL), openDying(t, server.URL+"&waiters=1", func(d *dying, text string) {
		n := int32(strings.Count(text, "EXECUTE locker_acquire"))
		attempts.Add(n)
		isTry := n > 0 && !strings.Contains(text, "EXECUTE locker_wait")
		if isTry && killNext.Swap(false) {
			d.dead.Store(true)
		}
		if d.dead.Load() {
			swallowed.Add(n)
		}
	})
	standBy(t, waiter, holder, standbys)
	servertest.Eventually(t, "the tries have spread out", func() bool { return attempts.Load() > 4*standbys })

	killNext.Store(true)
	time.Sleep(5 * time.Second)
	if n := swallowed.Load(); n == 0 || n > standbys/3 {
		t.Errorf("the dead connection got %d tries, want only the first few", n)
	}
}

func TestUnansweredTryHidesNoFailureToConnect(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	var attempts atomic.Int32
	trying := make(chan struct{})
	dieInTry := func(d *dying, text string) {
		if strings.Contains(text, "EXECUTE locker_acquire") && attempts.Add(1) == 3 { // after "own" and the first try
			d.dead.Store(true)
			close(trying)
		}
	}
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if attempts.Load() < 2 {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return &dying{Conn: conn, onWrite: dieInTry, closed: make(chan struct{})}, err
		}
		select {
		case <-trying:
		case <-ctx.Done():
		}
		return nil, &net.OpError{Op: "dial", Err: syscall.EHOSTUNREACH}
	}
	waiter := openConfig(t, server.URL, locker.Config{Dial: dial})
	acquire(t, open(t, server.URL), try("k"))
	acquire(t, waiter, try("own")) // keeps the dead session open

	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
	defer cancel()
	if _, err := waiter.Acquire(ctx, request("k")); !errors.Is(err, syscall.EHOSTUNREACH) || errors.Is(err, locker.ErrHeld) {
		t.Errorf("got %v, want the failure to connect and not ErrHeld", err)
	}
}
