package pgbackend_test

import (
	"bytes"
	"errors"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// oneSession is the URL parameters with which all locks share a session, and send nothing else on it.
const oneSession = "&max_conns=3&listen=never"

// The calls meet while they wait for a new session, and again while the first attempt is in flight.
func TestOneAttemptAtATimeForAKey(t *testing.T) {
	t.Parallel()
	var attempts atomic.Int32
	l := tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return rewritten(p, "EXECUTE locker_acquire", "SELECT pg_sleep(0.1); EXECUTE locker_acquire"), nil
	})
	acquire(t, l, withTTL(try("occupies the first session"), time.Hour))
	attempts.Store(0)
	var calls []<-chan answer
	for range 4 {
		calls = append(calls, wait(t.Context(), l, try("k")))
	}
	for _, call := range calls {
		eventually(t, "a call returns", func() bool { return len(call) > 0 || attempts.Load() > 1 })
	}
	if n := attempts.Load(); n != 1 {
		t.Errorf("%d attempts were sent for one key, want 1", n)
	}
}

func TestNoAttemptBesideAConflictingGrant(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ holderReads, rivalReads bool }{
		"two writers":          {},
		"reader beside writer": {rivalReads: true},
		"writer beside reader": {holderReads: true},
	} {
		t.Run(name, func(t *testing.T) {
			var sent atomic.Bool
			l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
				if bytes.Contains(p, []byte("EXECUTE locker_acquire")) {
					sent.Store(true)
				}
				return p, nil
			})
			holder, rival := try("k"), try("k")
			holder.Shared, rival.Shared = c.holderReads, c.rivalReads
			defer release(t, l, acquire(t, l, holder))
			sent.Store(false)
			call := wait(t.Context(), l, rival)
			eventually(t, "the call returns", func() bool { return len(call) > 0 || sent.Load() })
			if sent.Load() {
				t.Fatal("an attempt was sent on the session that holds the key")
			}
			if got := <-call; !errors.Is(got.err, locker.ErrHeld) {
				t.Errorf("got %v, want ErrHeld", got.err)
			}
		})
	}
}

// failingRelease is a session on which a release of the key "k" keeps failing without a row, while the
// server has granted the key to the next request.
type failingRelease struct {
	failing  atomic.Bool
	released chan error
	next     <-chan answer
}

func startFailingRelease(t *testing.T, takesEffect bool) *failingRelease {
	t.Helper()
	f := &failingRelease{released: make(chan error, 1)}
	statement := regexp.MustCompile("EXECUTE locker_release[^\x00]*")
	var attempts, failures atomic.Int32
	l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		sql := string(statement.Find(p))
		if sql == "" || !f.failing.Load() {
			return p, nil
		}
		if first := failures.Add(1) == 1; first && takesEffect {
			return rewritten(p, sql, "DO $$BEGIN EXECUTE '"+sql+"'; RAISE query_canceled; END$$"), nil
		}
		return rewritten(p, sql, "DO $$BEGIN RAISE query_canceled; END$$"), nil
	})
	lease := acquire(t, l, request("k"))
	attempts.Store(0)
	f.failing.Store(true)
	go func() { f.released <- l.Release(t.Context(), lease) }()
	eventually(t, "the release is sent", func() bool { return failures.Load() > 0 })
	f.next = wait(t.Context(), l, try("k"))
	eventually(t, "the next attempt is sent", func() bool { return attempts.Load() > 0 })
	before := failures.Load()
	eventually(t, "a later statement has had its reply", func() bool { return failures.Load() > before+2 })
	return f
}

// succeed lets the release through, and waits for it and for the next grant.
func (f *failingRelease) succeed(t *testing.T) {
	t.Helper()
	f.failing.Store(false)
	servertest.Must(t, receive(t, "the release", f.released))
	granted(t, f.next)
}

func TestRepeatedReleaseSparesTheNextGrant(t *testing.T) {
	t.Parallel()
	startFailingRelease(t, true).succeed(t)
	wantHeld(t, open(t, shared(t)), "k")
}

func TestGrantWaitsForTheReleaseBeforeIt(t *testing.T) {
	t.Parallel()
	f := startFailingRelease(t, false)
	if len(f.next) > 0 {
		t.Error("Acquire returned while its session held the key twice")
	}
	f.succeed(t)
}

// A token that is issued without the lock could be older than that of a holder who comes first.
func TestNoTokenWithoutTheLock(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&sequence=public.only_with_the_lock"
	holder, rival := open(t, rawURL), open(t, rawURL)
	cycle(t, rival, 0) // a new session moves the sequence
	lease := acquire(t, holder, request("k"))
	wantHeld(t, rival, "k")
	last := column(t, direct(t, rawURL), "SELECT last_value::text FROM public.only_with_the_lock")[0]
	if uint64(number(t, last)) != lease.Token {
		t.Errorf("token %s was issued while token %d held the key", last, lease.Token)
	}
}

func TestExpiredLeaseSendsNoHeartbeat(t *testing.T) {
	t.Parallel()
	var heartbeats atomic.Int32
	l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
		if isHeartbeat(p) {
			heartbeats.Add(1)
		}
		return p, nil
	})
	acquire(t, l, withTTL(request("keeps the session alive"), timeout))
	lease := acquire(t, l, withTTL(request("k"), 500*time.Millisecond))
	l.StopExpiryTimers()
	time.Sleep(lease.TTL)
	heartbeats.Store(0)
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) || heartbeats.Load() > 0 {
		t.Errorf("Extend returned %v after %d heartbeats, want ErrLost and none", err, heartbeats.Load())
	}
}

// The second backend has seen the sequence, but none of its tokens.
func TestNoTransactionIDAfterTheSequence(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&sequence=public.seen_and_dropped"
	last := cycle(t, open(t, rawURL), 0)
	l := open(t, rawURL+"&ddl=false")
	exec(t, direct(t, rawURL), "DROP SEQUENCE public.seen_and_dropped")
	if lease, err := l.Acquire(t.Context(), try("k")); err == nil {
		t.Errorf("a transaction ID follows the tokens of the sequence: %d after %d", lease.Token, last)
	}
}
