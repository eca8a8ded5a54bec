package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"regexp"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/servertest"
)

// testClock is the system's clock with faults.
type testClock struct {
	delay     time.Duration // before each reading
	suspended time.Duration // how long the machine has slept
	behind    time.Duration // makes an attempt seem to have taken this much longer
}

func (c testClock) Now() clock.Reading {
	time.Sleep(c.delay)
	now := clock.System().Now()
	now.Mono = now.Mono.Add(-c.behind)
	now.Boot += c.suspended - c.behind
	return now
}

func extend(t *testing.T, l locker.Locker, lease locker.Lease) locker.Lease {
	t.Helper()
	lease, err := l.Extend(t.Context(), lease)
	servertest.Must(t, err)
	return lease
}

// A Backend and its pool each have a clock. The build tag locker_portable tests those of other systems.
func TestStallInOpenDoesNotShortenALease(t *testing.T) {
	t.Parallel()
	early := clock.System()
	time.Sleep(100 * time.Millisecond)
	holder, rival := open(t, shared(t)), open(t, shared(t))
	holder.SetClock(early)
	lease := extend(t, holder, acquire(t, holder, withTTL(request("k"), time.Second)))
	acquire(t, rival, request("k"))
	if left := time.Until(lease.Start.Add(lease.TTL)); left > 0 {
		t.Errorf("the key has a new holder %v before the renewed lease ends", left)
	}
}

// Each heartbeat makes the server compare its timeouts with the TTL.
func TestTimeoutsCoverTheLease(t *testing.T) {
	t.Parallel()
	const ttl = time.Hour + time.Microsecond // the server counts whole milliseconds
	check := fmt.Sprintf(`DO $$BEGIN ASSERT (SELECT min(setting::int8) * 1000 >= %d FROM pg_settings
		WHERE name IN ('idle_session_timeout', 'tcp_user_timeout') AND setting <> '0'),
		'the session times out before the lease'; END$$; EXECUTE`, ttl.Microseconds())
	keep := regexp.MustCompile("EXECUTE locker_keep_[^\x00]*")
	for name, c := range map[string]struct {
		params                 string
		reads, waits, rollback bool
	}{
		"writer":          {params: oneSession},
		"reader":          {params: oneSession, reads: true},
		"promoted-waiter": {params: "&listen=never", waits: true},
		"waiter":          {params: oneSession, waits: true},
		"waiting-reader":  {params: oneSession, waits: true, reads: true},
		"rollback":        {params: oneSession, rollback: true}, // undoes the timeout, but not the lock
	} {
		t.Run(name, func(t *testing.T) {
			var failed atomic.Bool
			l := tap(t, shared(t)+c.params, func(_ *tapped, p []byte) ([]byte, error) {
				if sql := string(keep.Find(p)); sql != "" && c.rollback && !failed.Swap(true) {
					return rewritten(p, sql, sql+"; DO $$BEGIN RAISE query_canceled; END$$"), nil
				}
				if isHeartbeat(p) {
					return rewritten(p, "EXECUTE", check), nil
				}
				return p, nil
			})
			req := withTTL(request("k"), ttl)
			req.Shared = c.reads
			var call <-chan answer
			if c.waits {
				holder := open(t, shared(t))
				held := acquire(t, holder, request("k"))
				call = waitAtServer(t, l, req)
				release(t, holder, held)
			} else {
				call = wait(t.Context(), l, req)
			}
			lease := extend(t, l, granted(t, call))

			release(t, l, acquire(t, l, withTTL(request("the same TTL"), ttl)))
			acquire(t, l, request("a shorter TTL"))
			extend(t, l, lease)
		})
	}
}

func TestStartPrecedesTheSend(t *testing.T) {
	t.Parallel()
	const ttl = timeout // too short for keepalives
	var sent atomic.Pointer[time.Time]
	holder := open(t, shared(t))
	l := tap(t, shared(t)+"&listen=never", func(_ *tapped, p []byte) ([]byte, error) {
		if isHeartbeat(p) || bytes.Contains(p, []byte("EXECUTE locker_acquire")) {
			sent.Store(new(time.Now()))
		}
		return p, nil
	})
	check := func(what string, lease locker.Lease) locker.Lease {
		t.Helper()
		if late := lease.Start.Sub(*sent.Load()); late > 0 {
			t.Errorf("%s starts after its statement was sent, by %v", what, late)
		}
		return lease
	}
	l.SetClock(testClock{delay: 10 * time.Millisecond}) // a send overtakes a later reading
	writer := check("a grant", acquire(t, l, withTTL(request("writer"), ttl)))
	reader := check("a reader", acquire(t, l, reading(withTTL(request("reader"), ttl))))
	l.SetClock(testClock{})
	check("a renewal", extend(t, l, writer))
	check("a shared renewal", extend(t, l, reader))

	afterWait := func(key string) locker.Lease {
		held := acquire(t, holder, request(key))
		call := waitAtServer(t, l, withTTL(request(key), ttl))
		release(t, holder, held)
		return granted(t, call)
	}
	check("a short wait", afterWait("short"))
	l.SetClock(testClock{behind: ttl / 5})
	check("a long wait", afterWait("long"))
}

func TestUnconfirmedHeartbeatDoesNotCount(t *testing.T) {
	t.Parallel()
	t.Run("renewal", func(t *testing.T) {
		l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
			if isHeartbeat(p) {
				return nil, nil
			}
			return p, nil
		})
		first, second := acquire(t, l, request("sends it")), acquire(t, l, request("shares it"))
		for _, lease := range []locker.Lease{first, second} {
			ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
			if _, err := l.Extend(ctx, lease); err == nil {
				t.Errorf("%q was renewed without a reply", lease.Key)
			}
			cancel()
		}
	})
	t.Run("wait", func(t *testing.T) {
		holder := open(t, shared(t))
		l := tap(t, shared(t)+"&listen=never", func(_ *tapped, p []byte) ([]byte, error) {
			if isHeartbeat(p) {
				return rewritten(p, "EXECUTE", "SELECT 1/0; EXECUTE"), nil
			}
			return p, nil
		})
		l.SetClock(testClock{behind: long / 5})
		held := acquire(t, holder, request("k"))
		call := waitAtServer(t, l, request("k"))
		release(t, holder, held)
		if got := receive(t, "the wait", call); got.err == nil {
			t.Error("a long wait was granted although its heartbeat failed")
		}
	})
}

func TestLeaseExpiresDuringASuspend(t *testing.T) {
	t.Parallel()
	l := open(t, shared(t))
	repeated := request("repeated")
	acquire(t, l, repeated)
	lease := acquire(t, l, request("k"))
	l.SetClock(testClock{suspended: long})
	if _, err := l.Extend(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Extend of an expired lease: got %v, want ErrLost", err)
	}
	if err := l.Release(t.Context(), lease); !errors.Is(err, locker.ErrLost) {
		t.Errorf("Release of an expired lease: got %v, want ErrLost", err)
	}
	if _, err := l.Acquire(t.Context(), repeated); err == nil {
		t.Error("a repeated request got an expired lease")
	}
}

// The backend frees an expired key by itself, so it must not count from an earlier start than the holder.
func TestRenewalPostponesTheExpiry(t *testing.T) {
	t.Parallel()
	l, observer := open(t, shared(t)+oneSession), open(t, shared(t))
	lease := acquire(t, l, request("k"))
	renewed := extend(t, l, lease)
	if !renewed.Start.After(lease.Start) {
		t.Error("the renewal has not moved the start")
	}
	l.SetClock(testClock{suspended: long - timeout})
	l.FireExpiryTimers()
	for range 10 {
		release(t, l, acquire(t, l, request("behind any release")))
	}
	wantHeld(t, observer, "k")
}
