package pgbackend_test

import (
	"bytes"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend"
)

func TestSequence(t *testing.T) {
	t.Parallel()
	server := start(t)
	admin := direct(t, server.URL)
	app := withRole(t, server.URL, "")
	sequences := func() []string {
		return column(t, admin, "SELECT schemaname || '.' || sequencename FROM pg_sequences ORDER BY 1")
	}

	without := open(t, app)
	if got := sequences(); len(got) > 0 {
		t.Fatalf("there are sequences: %q", got)
	}
	if got := without.Capabilities().Fencing; got != locker.FencingRestart {
		t.Errorf("without a sequence tokens survive %v", got)
	}
	lease := acquire(t, without, request("k"))
	if again := acquire(t, without, request("other")); again.Token <= lease.Token {
		t.Errorf("token %d follows %d", again.Token, lease.Token)
	}

	forbidden := open(t, server.URL+"&ddl=false")
	if got := sequences(); len(got) > 0 {
		t.Fatalf("WithoutDDL has created %q", got)
	}
	release(t, without, lease)
	release(t, forbidden, acquire(t, forbidden, request("k")))

	if _, err := admin.Exec(t.Context(), `CREATE SCHEMA "my ""locks"`); err != nil {
		t.Fatal(err)
	}
	config := settings(t, server.URL)
	named, err := pgbackend.New(t.Context(), config, pgbackend.Options{Sequence: `my "locks.It's \ 100%`})
	if err != nil {
		t.Fatal(err)
	}
	defer named.Close()
	if got, want := sequences(), `my "locks.It's \ 100%`; len(got) != 1 || got[0] != want {
		t.Errorf("there are the sequences %q, want %s", got, want)
	}
	first := acquire(t, named, request("k"))
	release(t, named, first)
	if second := acquire(t, named, request("k")); second.Token != first.Token+16 {
		t.Errorf("token %d follows %d", second.Token, first.Token)
	}
	if _, err := admin.Exec(t.Context(), "CREATE SEQUENCE public.locker_tokens INCREMENT 16 MAXVALUE 9007199254740991; "+
		"GRANT USAGE, SELECT, UPDATE ON SEQUENCE public.locker_tokens TO app"); err != nil {
		t.Fatal(err)
	}
	with := open(t, app+"&ddl=false")
	if got := with.Capabilities().Fencing; got != locker.FencingCrash {
		t.Errorf("with a sequence tokens survive %v", got)
	}
	lease = acquire(t, with, request("k2"))
	if next := acquire(t, without, request("k3")); next.Token <= lease.Token {
		t.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	release(t, with, lease)
}

func TestInvalidSequence(t *testing.T) {
	t.Parallel()
	rawURL := shared(t)
	admin := direct(t, rawURL)
	for _, settings := range []string{"CACHE 10 INCREMENT 16", "INCREMENT -1", "INCREMENT 15", "INCREMENT 17", "AS integer INCREMENT 16"} {
		if _, err := admin.Exec(t.Context(), "CREATE SEQUENCE unfit "+settings+"; SELECT nextval('unfit')"); err != nil {
			t.Fatal(err)
		}
		const cure = `ALTER SEQUENCE "public"."unfit" AS bigint INCREMENT 16 MAXVALUE 9007199254740991 CACHE 1`
		refused(t, rawURL+"&sequence=public.unfit", cure)
		if _, err := admin.Exec(t.Context(), cure); err != nil {
			t.Fatal(err)
		}
		l := open(t, rawURL+"&sequence=public.unfit")
		release(t, l, acquire(t, l, request("k")))
		if _, err := admin.Exec(t.Context(), "DROP SEQUENCE unfit"); err != nil {
			t.Fatal(err)
		}
	}
}

func TestSequenceIsDropped(t *testing.T) {
	t.Parallel()
	server := start(t)
	l := open(t, server.URL)
	admin := direct(t, server.URL)
	lease := acquire(t, l, request("k"))
	if _, err := admin.Exec(t.Context(), "DROP SEQUENCE public.locker_tokens"); err != nil {
		t.Fatal(err)
	}
	other := acquire(t, l, request("other"))
	release(t, l, lease)
	next := acquire(t, l, request("k"))
	if next.Token <= lease.Token {
		t.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	release(t, l, next)
	release(t, l, other)
}

func TestSequenceIsSetBack(t *testing.T) {
	t.Parallel()
	server := start(t)
	l := open(t, server.URL)
	before := acquire(t, l, request("k"))
	release(t, l, before)
	column(t, direct(t, server.URL), "SELECT setval('public.locker_tokens', 5)::text")
	for range 3 {
		next := acquire(t, l, request("k"))
		if next.Token <= before.Token {
			t.Errorf("token %d follows %d", next.Token, before.Token)
		}
		release(t, l, next)
		before = next
	}
}

// A backend that may not recreate the sequence does not fall back to lower tokens.
func TestSequenceIsDroppedForGood(t *testing.T) {
	t.Parallel()
	server := start(t)
	admin := direct(t, server.URL)
	const create = `CREATE SEQUENCE "public"."locker_tokens" INCREMENT 16 MAXVALUE 9007199254740991`
	column(t, admin, create)
	l := open(t, server.URL+"&ddl=false")
	lease := acquire(t, l, request("k"))
	release(t, l, lease)
	column(t, admin, "DROP SEQUENCE public.locker_tokens")
	for range 2 {
		_, err := l.Acquire(t.Context(), withTTL(request("k"), 2*long))
		wantError(t, err, create)
	}
	column(t, admin, create)
	for _, req := range []locker.Request{request("k"), withTTL(request("k"), long/2)} {
		next := acquire(t, l, req)
		if next.Token <= lease.Token {
			t.Errorf("token %d follows %d, with a new sequence", next.Token, lease.Token)
		}
		release(t, l, next)
		lease = next
	}
	next := acquire(t, l, withTTL(request("k"), 2*long))
	if next.Token <= lease.Token {
		t.Errorf("token %d follows %d", next.Token, lease.Token)
	}
	release(t, l, next)
}

func TestSequenceIsDroppedDuringAWait(t *testing.T) {
	t.Parallel()
	server := start(t)
	holder, waiter, second := open(t, server.URL), open(t, server.URL), open(t, server.URL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, request("k"))
	next := wait(t.Context(), second, request("k"))
	eventually(t, "two wait", func() bool { return waiters(t, holder, "k") == 2 })
	if _, err := direct(t, server.URL).Exec(t.Context(), "DROP SEQUENCE locker_tokens"); err != nil {
		t.Fatal(err)
	}
	release(t, holder, held)
	var lease locker.Lease
	select {
	case got := <-waiting:
		lease = got.lease
	case got := <-next:
		lease, waiter, next = got.lease, second, waiting
	}
	release(t, waiter, lease)
	if last := granted(t, next); lease.Token <= held.Token || last.Token <= lease.Token {
		t.Errorf("the tokens are %d, %d and %d", held.Token, lease.Token, last.Token)
	}
}

// While a migration locks the sequence, new requests fail and held locks are renewed.
func TestLockedSequence(t *testing.T) {
	servertest.Long(t)
	// Not parallel: on a starved machine, the requests below pile up ahead of the heartbeat.
	server := start(t)
	b := open(t, server.URL+"&max_conns=3") // all locks share one session, whatever their TTLs
	client, err := locker.New(b, locker.WithTTL(2*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	neighbor := hold(t, client, "neighbor")
	other := open(t, server.URL)
	for i := range 16 {
		acquire(t, other, withTTL(try(fmt.Sprint("held", i)), time.Minute))
	}
	migration, err := direct(t, server.URL).Begin(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := migration.Exec(t.Context(), "ALTER SEQUENCE public.locker_tokens MAXVALUE 9007199254740991"); err != nil {
		t.Fatal(err)
	}
	var refused sync.WaitGroup
	for i := range 1500 {
		refused.Go(func() {
			time.Sleep(time.Duration(i) * time.Millisecond)
			_, err := b.Acquire(t.Context(), withTTL(try(fmt.Sprint("other", i)), time.Second))
			wantError(t, err, "probably by a migration")
		})
	}
	refused.Wait()
	time.Sleep(1500 * time.Millisecond)
	if err := neighbor.Err(); err != nil {
		t.Errorf("a held lock: %v", err)
	}
	if err := migration.Rollback(t.Context()); err != nil {
		t.Fatal(err)
	}
	var held sync.WaitGroup
	for i := range 16 {
		held.Go(func() { // each waits up to a tenth of its TTL for one of them to find the sequence free
			if _, err := b.Acquire(t.Context(), try(fmt.Sprint("held", i))); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("a lock that another holds, after the migration: %v, want ErrHeld", err)
			}
		})
	}
	held.Wait()
	release(t, b, acquire(t, b, try("other")))
	if err := client.Close(); err != nil {
		t.Error(err)
	}
}

func TestConcurrentCreation(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := start(t)
	for round := range 5 {
		var all sync.WaitGroup
		for range 8 {
			all.Go(func() {
				l := open(t, fmt.Sprintf("%s&sequence=public.tokens%d", server.URL, round))
				defer l.Close()
				if got := l.Capabilities().Fencing; got != locker.FencingCrash {
					t.Errorf("Fencing = %v, want crash", got)
				}
			})
		}
		all.Wait()
	}
}

// Another client creates the sequence between the lookup and the CREATE.
func TestCreationLosesRace(t *testing.T) {
	t.Parallel()
	server := start(t)
	cycle(t, tap(t, server.URL, func(_ *tapped, p []byte) ([]byte, error) {
		if bytes.Contains(p, []byte("CREATE SEQUENCE")) {
			open(t, server.URL)
		}
		return p, nil
	}), 0)
}

// A waiter on transaction IDs notices a sequence that is created in the middle of its round.
func TestSequenceIsCreatedDuringAWait(t *testing.T) {
	t.Parallel()
	rawURL := shared(t) + "&ddl=false&sequence=public.late"
	holder, waiter, admin := open(t, rawURL), open(t, rawURL), direct(t, rawURL)
	held := acquire(t, holder, request("k"))
	waiting := waitAtServer(t, waiter, request("k"))
	exec(t, admin, "CREATE SEQUENCE late INCREMENT 16")
	defer exec(t, admin, "DROP SEQUENCE late")
	release(t, holder, held)
	if token := granted(t, waiting).Token; token < 1<<40 {
		t.Errorf("token %d is a transaction ID", token)
	}
}
