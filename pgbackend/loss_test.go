package pgbackend_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
)

// The server hears nothing more from the client, not even the end of the connection.
func TestHalfOpenClient(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	observer := open(t, rawURL)
	const ttl = 2 * time.Second
	link := conformance.NewNetwork()
	t.Cleanup(func() { _ = link.Close() })
	client, err := locker.New(openConfig(t, rawURL, locker.Config{Dial: link.DialContext}), locker.WithTTL(ttl), locker.WithReleaseTimeout(100*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	lock, err := client.Acquire(t.Context(), "k")
	if err != nil {
		t.Fatal(err)
	}
	time.Sleep(ttl / 4)
	hold(t, client, "neighbor")
	link.Cut()
	cut := time.Now()
	lost := make(chan time.Time, 1)
	go func() {
		<-lock.Done()
		lost <- time.Now()
	}()
	at := awaitFree(t, observer)
	if took := at.Sub(cut); took > ttl+time.Second {
		t.Errorf("a client that was cut off kept its lock for %v: want at most TTL + 1 s", took)
	}
	select {
	case when := <-lost:
		t.Logf("canceled %v after the partition, the lock was free %v after it", when.Sub(cut), at.Sub(cut))
	default:
		t.Errorf("another was granted the lock, and the holder was not canceled")
	}
	if err := lock.Err(); !errors.Is(err, locker.ErrLost) || lock.Deadline().After(at) {
		t.Errorf("Err says %v, the deadline was %v after the other's grant", err, lock.Deadline().Sub(at))
	}
}

// The server must end a session that has sent only part of a message.
func TestPartialHeartbeat(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := shared(t)
	observer := open(t, rawURL)
	const ttl, heartbeatSize = time.Second, 42
	for sent := 0; sent < heartbeatSize; sent += 7 {
		var all sync.WaitGroup
		for i := range 7 {
			all.Go(func() { cutHeartbeat(t, observer, rawURL, ttl, sent+i) })
		}
		all.Wait()
	}
}

func cutHeartbeat(t *testing.T, observer locker.Locker, rawURL string, ttl time.Duration, sent int) {
	key := fmt.Sprint("k", sent)
	var cut atomic.Bool
	l := tap(t, rawURL+"&listen=never", func(c *tapped, p []byte) ([]byte, error) {
		switch {
		case cut.Load():
			return nil, nil
		case isHeartbeat(p):
			cut.Store(true)
			// A duplicate keeps the socket open, so that only the server can end the session.
			if duplicate, err := c.Conn.(*net.TCPConn).File(); err != nil {
				t.Error(err)
			} else {
				t.Cleanup(func() { _ = duplicate.Close() })
			}
			return p[:min(sent, len(p)-1)], nil
		}
		return p, nil
	})
	defer l.Close()
	lease, err := l.Acquire(t.Context(), withTTL(request(key), ttl))
	if err != nil {
		t.Error(err)
		return
	}
	go func() { _, _ = l.Extend(t.Context(), lease) }()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	_, err = observer.Acquire(ctx, request(key))
	if early := early(lease, time.Now()); err != nil || early > 0 || !cut.Load() {
		t.Errorf("after %d bytes: error %v, free %v early, cut %t", sent, err, early, cut.Load())
	}
}

func TestTerminatedSession(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	l := open(t, rawURL)
	admin := direct(t, rawURL)
	lease, lost := revocable(t, l, "k", long)
	session, ok, err := l.InspectSession(t.Context(), "k")
	if err != nil || !ok {
		t.Fatalf("the session of a held lock: %v, %v", ok, err)
	}
	column(t, admin, "SELECT pg_terminate_backend($1)::text", session.PID)
	wantDisconnected(t, lost)
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend after the end of the session: %v, want ErrLost", err)
	}
	if err := l.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Release after the end of the session: %v, want ErrLost", err)
	}
	next := acquire(t, l, try("k"))
	if next.Token <= lease.Token {
		t.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	release(t, l, next)
}

// If something else has reset the session, a release reveals it and revokes the session's other
// locks.
func TestReleaseFreesNothing(t *testing.T) {
	t.Parallel()
	l := tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		if isHeartbeat(p) {
			p = rewritten(p, "EXECUTE", "SELECT pg_advisory_unlock_all(); EXECUTE")
		}
		return p, nil
	})
	lease := acquire(t, l, request("k"))
	_, lost := revocable(t, l, "neighbor", long)
	acquire(t, l, request("third")) // LISTEN is sent by now, so the heartbeat is written alone
	if _, err := l.Extend(t.Context(), lease); err != nil {
		t.Fatal(err)
	}
	if err := l.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("release: %v, want ErrLost", err)
	}
	wantDisconnected(t, lost)
}

// Extend does not return ErrLost while the server still holds the key.
func TestLateHeartbeatReply(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	observer := open(t, rawURL)
	l := tap(t, rawURL+"&listen=never", func(_ *tapped, p []byte) ([]byte, error) {
		if releases(string(p)) {
			return nil, nil
		}
		if isHeartbeat(p) {
			p = rewritten(p, "EXECUTE", "SELECT pg_sleep(1.1); EXECUTE")
		}
		return p, nil
	})
	lease := acquire(t, l, withTTL(request("k"), time.Second))
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Fatalf("extend: %v, want ErrLost", err)
	}
	release(t, observer, acquire(t, observer, try("k")))
}

// The clock decides whether a lease has expired, even if its timer is late.
func TestOwnLeaseHasExpired(t *testing.T) {
	t.Parallel()
	const ttl = time.Second
	l := open(t, shared(t))
	lease := acquire(t, l, withTTL(request("k"), ttl))
	time.Sleep(ttl / 2)
	acquire(t, l, withTTL(request("keeps the session alive"), ttl))
	l.StopExpiryTimers()
	time.Sleep(time.Until(lease.Start.Add(ttl)))
	release(t, l, acquire(t, l, withTTL(try("k"), ttl)))
}

// VACUUM FULL locks the catalogs, which a release may need.
func TestReleaseDuringMaintenance(t *testing.T) {
	t.Parallel()
	server := start(t)
	l, admin := open(t, server.URL), direct(t, server.URL)
	lease, neighbor := acquire(t, l, request("k")), acquire(t, l, request("neighbor"))
	exec(t, admin, "VACUUM FULL pg_proc")
	exec(t, admin, "BEGIN; LOCK pg_proc")
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := l.Release(ctx, lease); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("release while the catalog is locked: got %v, want DeadlineExceeded", err)
	}
	exec(t, admin, "COMMIT")
	release(t, l, lease)
	release(t, l, neighbor)
}

// A statement fails before or after it takes effect, while the next request for the key is
// pipelined behind it. No other lock is lost, and the key ends up held exactly once.
func TestFailedStatement(t *testing.T) {
	t.Parallel()
	const fail = "DO $$BEGIN RAISE query_canceled; END$$"
	for _, statement := range []string{"acquire", "release"} {
		for _, when := range []string{"before", "after"} {
			t.Run(statement+"/"+when, func(t *testing.T) {
				var armed atomic.Bool
				call := regexp.MustCompile("EXECUTE locker_" + statement + "[^\x00]*")
				observer, l := open(t, shared(t)), tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
					sql := string(call.Find(p))
					switch {
					case sql == "" || !armed.Swap(false):
						return p, nil
					case when == "before":
						return rewritten(p, sql, fail), nil
					}
					return rewritten(p, sql, sql+"; "+fail), nil
				})
				first, neighbor := acquire(t, l, request("k")), acquire(t, l, request("neighbor"))
				armed.Store(true)
				waiting := wait(t.Context(), l, request("k"))
				release(t, l, first)
				second := granted(t, waiting)
				wantHeld(t, observer, "k")
				release(t, l, second)
				release(t, observer, acquire(t, observer, try("k")))
				release(t, l, neighbor)
				if armed.Load() {
					t.Error("no statement failed")
				}
			})
		}
	}
}

// A canceled statement can take its session locks and still lose its row. Here each statement of
// an attempt does so in turn.
func TestCanceledAttemptLeavesNoMarker(t *testing.T) {
	t.Parallel()
	admin := direct(t, shared(t))
	execute := regexp.MustCompile("EXECUTE locker_[^;\x00]*")
	for n, canceled := 0, true; canceled; n++ {
		var armed, hit atomic.Bool
		armed.Store(true)
		l := tap(t, shared(t)+"&application_name=canceled", func(_ *tapped, p []byte) ([]byte, error) {
			statements := execute.FindAllString(string(p), -1)
			if !strings.Contains(string(p), "EXECUTE locker_acquire") || !armed.Swap(false) || n >= len(statements) {
				return p, nil
			}
			hit.Store(true)
			return rewritten(p, statements[n], "EXPLAIN ANALYZE "+statements[n]+"; DO $$BEGIN RAISE query_canceled; END$$"), nil
		})
		cycle(t, l, 0)
		left := column(t, admin, "SELECT classid || '/' || objid FROM pg_locks JOIN pg_stat_activity USING (pid) "+
			"WHERE application_name LIKE 'locker % canceled' AND locktype = 'advisory' "+
			"AND (objsubid = 2 OR mode <> 'ShareLock' OR classid = x'6c6f636b'::int)")
		if canceled = hit.Load(); len(left) > 0 || n == 0 && !canceled {
			t.Fatalf("statement %d, canceled %t: the locks %q remain", n, canceled, left)
		}
	}
}
