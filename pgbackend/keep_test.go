package pgbackend_test

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend"
)

// modest is a request for which half a second is enough at first.
func modest(key string) locker.Request {
	req := request(key)
	req.FirstTTL = 500 * time.Millisecond
	return req
}

// TestWaitersKeepLocks hands a lock back and forth between two processes: who waits has it on the session that has waited. That takes no more
// sessions each time, and leaves nothing on them.
func TestWaitersKeepLocks(t *testing.T) {
	t.Parallel()
	server := start(t)
	conn := direct(t, server.URL)
	sessions := func() string {
		return ask(t, conn, "SELECT count(*)::text FROM pg_stat_activity WHERE application_name LIKE 'locker hold %' OR application_name LIKE 'locker wait %'")[0]
	}
	one, other := open(t, server.URL), open(t, server.URL)
	held, newest := acquire(t, one, request("k")), uint64(0)
	brief := 0 // grants that came before the session had the right timer, although the statement had waited for most of its time
	for i := range 20 {
		req := request("k")
		if i%2 == 0 {
			req = modest("k")
		}
		waiting := waitAtServer(t, other, req)
		var waits []string
		eventually(t, "one waits at the server", func() bool {
			waits = ask(t, conn, "SELECT pid::text FROM pg_locks WHERE locktype = 'advisory' AND NOT granted")
			return len(waits) == 1
		})
		if i%4 == 0 {
			time.Sleep(300 * time.Millisecond)
		}
		release(t, one, held)
		if held = granted(t, waiting); i%4 == 0 && held.TTL < long {
			brief++
		}
		if held.Token <= newest || held.TTL < max(req.FirstTTL, 0) || req.FirstTTL == 0 && held.TTL < long {
			t.Fatalf("after a token of %d the request %+v was granted as %+v", newest, req, held)
		}
		newest = held.Token
		held.TTL = long
		held, _ = other.Extend(t.Context(), held) // what it answers is seen next
		if session, ok, err := one.InspectSession(t.Context(), "k"); err != nil || !ok || session.TTL != long || waits[0] != strconv.Itoa(session.PID) {
			t.Errorf("process %v has waited, and %+v, %t, %v has the lock", waits, session, ok, err)
		}
		one, other = other, one
	}
	if brief == 0 {
		t.Error("who had waited for 0.3 s was never granted the lock at once")
	}
	for range 20 { // and work that is done at once
		waiting := waitAtServer(t, other, modest("k"))
		release(t, one, held)
		release(t, other, granted(t, waiting))
		held = acquire(t, one, request("k"))
	}
	release(t, one, held)
	if n := sessions(); n > "6" || len(n) > 1 {
		t.Errorf("two processes have %s sessions to hold and to wait, want three each at most", n)
	}
	eventually(t, "nothing is left of the locks", func() bool {
		return ask(t, conn, "SELECT count(*)::text FROM pg_locks WHERE locktype = 'advisory' AND (objsubid = 2 OR mode = 'ExclusiveLock')")[0] == "0"
	})
}

// Where in the hash of a key the numbers of its advisory locks begin.
const (
	gateBytes = 8
	drawBytes = 20
)

// lockAt is one of the advisory locks of the key "k" on the shared server.
func lockAt(t *testing.T, from int) int64 {
	sum := sha256.Sum256([]byte(t.Name() + ":\x00k"))
	return int64(binary.BigEndian.Uint64(sum[from:]))
}

// TestTokenIsGivenUp: a waiter that has drawn a token keeps others from drawing one, until it waits for a request that cannot use it.
func TestTokenIsGivenUp(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	holder, waiter, conn := open(t, rawURL), open(t, rawURL), direct(t, rawURL)
	mayDraw := func() bool {
		return ask(t, conn, "SELECT pg_try_advisory_xact_lock_shared($1)::text", lockAt(t, drawBytes))[0] == "true"
	}
	held, first := acquire(t, holder, request("k")), request("k")
	waitAtServer(t, waiter, first)
	eventually(t, "nobody else may draw", func() bool { return !mayDraw() })
	second := wait(t.Context(), waiter, lasting(request("k"), 900*time.Millisecond)) // too short for the session that waits
	eventually(t, "both wait", func() bool { return waiter.Queued("k") == 2 })
	release(t, waiter, locker.Lease{Key: "k", ID: first.ID})
	eventually(t, "others may draw", mayDraw)
	release(t, holder, held)
	granted(t, second)
}

// TestTimeOutAfterTheGrant has a wait time out when it has just got the lock. Advisory locks stack: had the waiter believed the time-out, one release
// would not free it.
func TestTimeOutAfterTheGrant(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	take := fmt.Sprintf("PERFORM pg_advisory_lock(%d);", pgbackend.LockID(t.Name()+":", "k"))
	holder := open(t, rawURL)
	held := acquire(t, holder, request("k"))
	var raced atomic.Bool
	waiter := tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
		if !strings.Contains(string(p), take) || raced.Swap(true) {
			return p, nil
		}
		return rewritten(p, take, take+" RAISE lock_not_available;"), holder.Release(t.Context(), held)
	})
	release(t, waiter, granted(t, wait(t.Context(), waiter, request("k"))))
	release(t, holder, acquire(t, holder, try("k")))
}

// TestCutOffAtTheGrant: nothing comes through of a waiter who has been granted the lock. Its lease counts from before the grant, and the server keeps
// the lock for as long as that says, but not for the TTL. Meanwhile operators are not told that it is free.
func TestCutOffAtTheGrant(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	holder := open(t, rawURL)
	held := acquire(t, holder, request("k"))
	take := fmt.Sprintf("PERFORM pg_advisory_lock(%d);", pgbackend.LockID(t.Name()+":", "k"))
	var sent atomic.Pointer[time.Time]
	waiter := tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
		switch {
		case sent.Load() != nil:
			return nil, nil
		case strings.Contains(string(p), take):
			sent.Store(new(time.Now()))
			return p, holder.Release(t.Context(), held)
		}
		return p, nil
	})
	req := request("k")
	req.FirstTTL = time.Millisecond
	lease := granted(t, wait(t.Context(), waiter, req))
	if late := lease.Start.Sub(*sent.Load()); late > 0 {
		t.Errorf("the lease counts from %v after the wait was sent", late)
	}
	if _, err := holder.Inspect(t.Context(), "k"); early(lease, time.Now()) > 0 {
		mustSay(t, err, "handed over")
	}
	if d := early(lease, gotBy(t, holder)); d > 0 {
		t.Errorf("the lock was free %v before the end of its lease", d)
	}
}

// TestGateIsLost: a waiter that has lost the gate lets nobody in while the next, who has it now, waits with a token. The next is played here: all that
// tells of its token is an advisory lock.
func TestGateIsLost(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	holder, waiter, next := open(t, rawURL), open(t, rawURL), direct(t, rawURL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, lasting(request("k"), 300*time.Millisecond)) // too short for the session that waits
	drawn := lockAt(t, drawBytes)
	ask(t, next, "SELECT pg_advisory_lock($1)::text", drawn)
	release(t, holder, held)
	select {
	case got := <-waiting:
		t.Fatalf("granted as %+v, %v, while the next waits with a token", got.lease, got.err)
	case <-time.After(200 * time.Millisecond):
	}
	ask(t, next, "SELECT pg_advisory_unlock($1)::text", drawn)
	release(t, waiter, granted(t, waiting))
}

// TestShortTTLAfterAWait: the time that a waiter's session has is longer than the TTL, which counts all the same.
func TestShortTTLAfterAWait(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	holder, waiter, observer := open(t, rawURL), open(t, rawURL), open(t, rawURL)
	held := acquire(t, holder, request("k"))
	const short = 300 * time.Millisecond
	waiting := waitAtServer(t, waiter, lasting(modest("k"), short))
	release(t, holder, held)
	lease := granted(t, waiting)
	if lease.TTL != short {
		t.Errorf("granted for %v, want %v", lease.TTL, short)
	}
	next := acquire(t, observer, request("k"))
	if early := time.Until(lease.Start.Add(short)); early > 0 {
		t.Errorf("another has the lock %v before its TTL is over", early)
	}
	release(t, observer, next)
}

// TestSequenceIsDroppedDuringAWait: those who wait draw tokens, now or when they are the first, and find a new sequence as others do.
func TestSequenceIsDroppedDuringAWait(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, waiter, second := open(t, server.URL), open(t, server.URL), open(t, server.URL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, modest("k"))
	next := wait(t.Context(), second, modest("k"))
	eventually(t, "two wait", func() bool { return waiters(t, holder, "k") == 2 })
	if _, err := direct(t, server.URL).Exec(t.Context(), "DROP SEQUENCE locker_tokens"); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second) // for more than a slice
	release(t, holder, held)
	lease := granted(t, waiting)
	release(t, waiter, lease)
	if last := granted(t, next); lease.Token <= held.Token || last.Token <= lease.Token {
		t.Errorf("the tokens are %d, %d and %d", held.Token, lease.Token, last.Token)
	}
}

// TestNameInOtherLetters: the name of a session is changed when it gets a lock, and may be one that the server does not take.
func TestNameInOtherLetters(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&application_name=" + url.QueryEscape(strings.Repeat("ö", 40))
	holder, waiter := open(t, rawURL), open(t, rawURL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, modest("k"))
	release(t, holder, held)
	lease := granted(t, waiting)
	time.Sleep(gateIdle + 300*time.Millisecond) // longer than a waiter's session lives without a word, and not so long as that of a holder
	if _, err := waiter.Extend(t.Context(), lease); err != nil {
		t.Errorf("a lock that was waited for is gone after a second: %v", err)
	}
}

// TestNoSessionIsLeft: a session that has waited keeps its lock, and the server has none left for the next wait. The lock is had all the same.
func TestNoSessionIsLeft(t *testing.T) {
	t.Parallel()
	server := start(t)
	for _, sql := range []string{"CREATE ROLE few LOGIN CONNECTION LIMIT 3", "GRANT CREATE ON SCHEMA public TO few"} {
		if _, err := direct(t, server.URL).Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	u, err := url.Parse(server.URL)
	if err != nil {
		t.Fatal(err)
	}
	u.User = url.User("few")
	l := open(t, u.String()) // one that manages
	first := acquire(t, l, request("first"))
	conn := direct(t, server.URL)
	if _, err := conn.Exec(t.Context(), "GRANT ALL ON SEQUENCE locker_tokens TO PUBLIC"); err != nil {
		t.Fatal(err)
	}
	other := open(t, server.URL)
	leases := []locker.Lease{first}
	for _, key := range []string{"second", "third", "fourth"} {
		held := acquire(t, other, request(key))
		waiting := wait(t.Context(), l, modest(key))
		time.Sleep(300 * time.Millisecond) // at the server, if it can
		release(t, other, held)
		leases = append(leases, granted(t, waiting))
	}
	for _, lease := range leases {
		lease.TTL = long
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Errorf("extending %q: %v", lease.Key, err)
		}
		release(t, l, lease)
	}
}
