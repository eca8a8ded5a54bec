package pgbackend_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// forBothWaits runs a test with waiters that keep their lock, and with a pool too small for that.
func forBothWaits(t *testing.T, test func(t *testing.T, rawURL string)) {
	t.Helper()
	t.Run("promoted", func(t *testing.T) { test(t, shared(t)) })
	t.Run("transferred", func(t *testing.T) { test(t, shared(t)+"&max_conns=3") })
}

// The waiting session takes the lock itself, so repeated handoffs need no more connections.
func TestWaiterIsPromoted(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&application_name=promoted"
	one, other := open(t, rawURL), open(t, rawURL)
	for range 20 {
		lease := handoff(t, one, other, "k")
		if session, _, err := one.InspectSession(t.Context(), "k"); err != nil || session.TTL != long {
			t.Errorf("InspectSession = %+v, %v; want a TTL of %v", session, err, long)
		}
		release(t, other, lease)
		one, other = other, one
	}
	if got := sessionsOf(t, direct(t, shared(t)), "promoted"); len(got) != 4 {
		t.Errorf("sessions %q, want two for each backend", got)
	}
}

func TestManyHandoffsOnFewSessions(t *testing.T) {
	t.Parallel()
	holder, waiter := open(t, shared(t)), open(t, shared(t)+"&application_name=shards")
	for i := range 30 {
		handoff(t, holder, waiter, strconv.Itoa(i))
	}
	if got := sessionsOf(t, direct(t, shared(t)), "shards"); len(got) > 10 {
		t.Errorf("sessions %q, want at most 10", got)
	}
}

// When Release returns, the key is free even if the waiter was slow to leave the queue.
func TestReleaseWaitsForQueueLock(t *testing.T) {
	t.Parallel()
	holder, waiter := open(t, shared(t)), tap(t, shared(t)+"&max_conns=3", func(_ *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("EXECUTE locker_unlock")) {
			time.Sleep(200 * time.Millisecond)
		}
		return p, nil
	})
	release(t, waiter, handoff(t, holder, waiter, "k"))
	release(t, holder, acquire(t, holder, try("k")))
}

// A timeout can race with the grant. The session must not end up holding the key twice.
func TestTimeoutAfterGrant(t *testing.T) {
	t.Parallel()
	forBothWaits(t, func(t *testing.T, rawURL string) {
		holder, waiter := open(t, rawURL), tap(t, rawURL, func(_ *tapped, p []byte) ([]byte, error) {
			return rewritten(p, "EXCEPTION", "RAISE lock_not_available; EXCEPTION"), nil
		})
		release(t, waiter, handoff(t, holder, waiter, "k"))
		release(t, holder, acquire(t, holder, try("k")))
	})
}

// A waiter needs no further message for its grant, and the server keeps it for the full TTL.
func TestPartitionAtGrant(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	holder := open(t, shared(t))
	held := acquire(t, holder, request("k"))
	const ttl = 5 * time.Second
	var began, sent atomic.Pointer[time.Time]
	waiter := tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		switch {
		case isHeartbeat(p) && time.Since(*began.Load()) > ttl/10: // a slow wait ends with a renewal
			sent.Store(new(time.Now()))
		case sent.Load() != nil:
			return nil, nil
		case bytes.Contains(p, []byte("EXECUTE locker_wait")):
			sent.Store(new(time.Now()))
			return p, holder.Release(t.Context(), held)
		}
		return p, nil
	})
	began.Store(new(time.Now()))
	lease := granted(t, wait(t.Context(), waiter, withTTL(request("k"), ttl)))
	if late := lease.Start.Sub(*sent.Load()); late > 0 {
		t.Errorf("the lease starts %v after the wait was sent", late)
	}
	if d := early(lease, awaitFree(t, holder)); d > 0 {
		t.Errorf("the key was free %v early", d)
	}
}

// Goroutines that hand a key to each other do not starve other clients or LockTx.
func TestLocalHandoffsYield(t *testing.T) {
	t.Parallel()
	client, err := locker.New(open(t, shared(t)))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	var last atomic.Uint64
	record := func(token uint64) {
		if before := last.Swap(token); before >= token {
			t.Errorf("token %d follows %d", token, before)
		}
	}
	var done atomic.Bool
	var all sync.WaitGroup
	defer all.Wait()
	defer done.Store(true)
	for range 4 {
		all.Go(func() {
			for !done.Load() && !t.Failed() {
				if err := client.Do(t.Context(), "k", func(_ context.Context, lock *locker.Lock) error {
					record(lock.Token())
					return nil
				}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	eventually(t, "the goroutines run", func() bool { return last.Load() > 0 })
	other, conn := open(t, shared(t)), direct(t, shared(t))
	exec(t, conn, "SET lock_timeout = '10s'")
	for range 20 {
		lease := granted(t, wait(t.Context(), other, request("k")))
		record(lease.Token)
		release(t, other, lease)
		if err := pgx.BeginFunc(t.Context(), conn, func(tx pgx.Tx) error { return other.LockTx(t.Context(), tx, "k") }); err != nil {
			t.Fatal(err)
		}
	}
}

// Neither new keys nor new sessions add entries to pg_stat_statements.
func TestStatStatements(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t, "-c", "shared_preload_libraries=pg_stat_statements")
	admin, holder := direct(t, server.URL), open(t, server.URL)
	exec(t, admin, "CREATE EXTENSION pg_stat_statements")
	var entries [2]int
	for round := range entries {
		for i := range 10 {
			handoff(t, holder, open(t, server.URL), fmt.Sprint(round, i))
		}
		entries[round] = number(t, column(t, admin, "SELECT count(*)::text FROM pg_stat_statements")[0])
	}
	if entries[1] > entries[0]+5 { // constants of different sizes give a few variants
		t.Errorf("10 more keys and clients grew the entries from %d to %d", entries[0], entries[1])
	}
}

func TestWithdrawBesideAnotherWaiter(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	other, b := open(t, rawURL), open(t, rawURL)
	lease := acquire(t, other, request("k"))
	var before locker.Request
	for range 5 {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		req := request("k")
		answered := wait(ctx, b, req)
		if before.ID != "" {
			soon, over := context.WithTimeout(t.Context(), timeout)
			if err := b.Release(soon, locker.Lease{Key: "k", ID: before.ID}); err != nil {
				t.Errorf("withdrawing a request while another waits: %v", err)
			}
			over()
		}
		eventually(t, "it waits at the server", func() bool { return waiters(t, other, "k") > 0 })
		cancel()
		<-answered
		before = req
	}
	release(t, other, lease)
}

// CREATE INDEX CONCURRENTLY waits for older statements. It must finish under a lock that others
// wait for.
func TestCreateIndexConcurrently(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	rawURL := start(t).URL // on the shared server, it would also wait for other tests' statements
	holder, same, other := open(t, rawURL), open(t, rawURL), open(t, rawURL)
	work := direct(t, rawURL)
	if _, err := work.Exec(t.Context(), "CREATE TABLE indexed (n int); INSERT INTO indexed SELECT generate_series(1, 1000)"); err != nil {
		t.Fatal(err)
	}
	var leases []locker.Lease
	var waiting []<-chan answer
	for i := range 10 {
		key := fmt.Sprint("k", i)
		leases = append(leases, acquire(t, holder, request(key)))
		waiting = append(waiting, wait(t.Context(), same, request(key)), wait(t.Context(), other, request(key)))
	}
	for i := range 10 {
		eventually(t, "the requests wait at the server", func() bool { return waiters(t, holder, fmt.Sprint("k", i)) > 0 })
	}
	for i := range 3 {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		began := time.Now()
		_, err := work.Exec(ctx, fmt.Sprintf("CREATE INDEX CONCURRENTLY indexed_%d ON indexed (n)", i))
		cancel()
		if err != nil {
			t.Fatalf("CREATE INDEX CONCURRENTLY under the lock: %v", err)
		}
		t.Logf("CREATE INDEX CONCURRENTLY took %v", time.Since(began))
	}
	column(t, work, "DROP TABLE indexed")
	for _, lease := range leases {
		release(t, holder, lease)
	}
	for i := range 10 {
		first, second := waiting[2*i], waiting[2*i+1]
		select {
		case a := <-first:
			release(t, same, a.lease)
			release(t, other, granted(t, second))
		case a := <-second:
			release(t, other, a.lease)
			release(t, same, granted(t, first))
		case <-time.After(10 * time.Second):
			t.Fatalf("nobody was granted k%d", i)
		}
	}
}

func TestWaitersTakeTurns(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const keys = 100
	rawURL := shared(t) + "&waiters=2&application_name=few"
	holder, l := open(t, shared(t)), open(t, rawURL)
	look := direct(t, shared(t))
	var leases []locker.Lease
	var waiting []<-chan answer
	for i := range keys {
		leases = append(leases, acquire(t, holder, request(strconv.Itoa(i))))
	}
	ctx, cancel := context.WithCancel(t.Context())
	for i := range 2 * keys {
		waiting = append(waiting, wait(ctx, l, request(strconv.Itoa(i%keys))))
	}
	sessions := func() []string {
		return column(t, look, "SELECT application_name FROM pg_stat_activity WHERE application_name LIKE 'locker % few'")
	}
	for deadline := time.Now().Add(time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if got := sessions(); len(got) > 4 {
			t.Fatalf("%d requests wait on %q: want 2 sessions that wait, one that could hold, and one to manage them", 2*keys, got)
		}
	}
	began := time.Now()
	release(t, holder, leases[keys-1])
	var lease locker.Lease
	select {
	case a := <-waiting[keys-1]:
		lease = a.lease
	case a := <-waiting[2*keys-1]:
		lease = a.lease
	case <-time.After(10 * time.Second):
		t.Fatal("a key that is free was granted to nobody")
	}
	t.Logf("with %d keys for each waiter a release was found after %v", keys/2, time.Since(began))
	release(t, l, lease)
	cancel()
	for i, answered := range waiting {
		if i%keys == keys-1 {
			continue
		}
		if a := <-answered; !errors.Is(a.err, context.Canceled) {
			t.Fatalf("a cancelled wait: %v", a.err)
		}
	}
}

func TestShortTTLAfterAWait(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	holder, waiter, observer := open(t, rawURL), open(t, rawURL), open(t, rawURL)
	held := acquire(t, holder, request("k"))
	const short = 300 * time.Millisecond
	waiting := waitAtServer(t, waiter, withTTL(request("k"), short))
	release(t, holder, held)
	lease := granted(t, waiting)
	if lease.TTL != short {
		t.Errorf("granted for %v, want %v", lease.TTL, short)
	}
	next := acquire(t, observer, request("k"))
	if early := early(lease, time.Now()); early > 0 {
		t.Errorf("another has the lock %v before its TTL is over", early)
	}
	release(t, observer, next)
}

func TestNonASCIIApplicationName(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&application_name=" + url.QueryEscape(strings.Repeat("ö", 40))
	holder, waiter := open(t, rawURL), open(t, rawURL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, request("k"))
	release(t, holder, held)
	lease := granted(t, waiting)
	time.Sleep(1300 * time.Millisecond) // longer than a waiter's idle timeout
	if _, err := waiter.Extend(t.Context(), lease); err != nil {
		t.Errorf("a lock that was waited for is gone after a second: %v", err)
	}
}

// A request polls if the server has no connection left for a waiter.
func TestWaitWithoutConnection(t *testing.T) {
	servertest.Long(t)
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
	l := open(t, u.String())
	first := acquire(t, l, request("first"))
	conn := direct(t, server.URL)
	if _, err := conn.Exec(t.Context(), "GRANT ALL ON SEQUENCE locker_tokens TO PUBLIC"); err != nil {
		t.Fatal(err)
	}
	other := open(t, server.URL)
	leases := []locker.Lease{first}
	for _, key := range []string{"second", "third", "fourth"} {
		held := acquire(t, other, request(key))
		waiting := wait(t.Context(), l, request(key))
		time.Sleep(300 * time.Millisecond)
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

// Waiters' sessions are few, so requests for many such keys would miss their deadlines in taking turns.
func TestWaitBehindOwnUnrenewedLock(t *testing.T) {
	t.Parallel()
	operator := open(t, shared(t))
	var waited atomic.Bool
	b := tap(t, shared(t), func(_ *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("EXECUTE locker_wait")) {
			waited.Store(true)
		}
		return p, nil
	})
	for key, end := range map[string]func(locker.Lease){
		"released": func(lease locker.Lease) { release(t, b, lease) },
		"broken": func(lease locker.Lease) {
			servertest.Must(t, operator.Break(t.Context(), locker.Holding{Key: lease.Key, Token: lease.Token}))
		},
	} {
		for _, reader := range []bool{false, true} {
			first, next := request(key), request(key)
			first.NoExtend, next.Shared = true, reader
			lease := acquire(t, b, first)
			waiting := wait(t.Context(), b, next)
			eventually(t, "Inspect counts the waiter", func() bool { return waiters(t, b, key) == 1 })
			wantHeld(t, b, key)
			if waited.Load() {
				t.Errorf("%s, reader %t: the request waits at the server", key, reader)
			}
			end(lease)
			release(t, b, granted(t, waiting))
			waited.Store(false) // a terminated session can keep the key for a moment
		}
	}

	brief := withTTL(request("expired"), 200*time.Millisecond)
	brief.NoExtend = true
	acquire(t, b, brief)
	granted(t, wait(t.Context(), b, request("expired")))
}
