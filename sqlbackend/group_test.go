package sqlbackend_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

func TestGroups(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startPostgres(t, oddPostgres...)
	t.Run("Results", d.testGroupResults)
	t.Run("OneStatement", d.testGroupIsOneStatement)
	t.Run("Size", d.testGroupSize)
	t.Run("SameKey", d.testSameKeyInGroup)
	t.Run("KeyOrder", d.testGroupWritesInKeyOrder)
	t.Run("RenewalsFirst", d.testRenewalPrecedesGroup)
	t.Run("LockedRows", d.testGroupWithLockedRows)
	t.Run("UncommittedInsert", d.testGroupWithUncommittedInsert)
	t.Run("RefusedRow", d.testGroupWithRefusedRow)
	t.Run("FailedCommit", d.testGroupWithFailedCommit)
	t.Run("SilentDial", d.testGroupWithSilentDial)
	t.Run("SilentDialOfHiddenPool", d.testGroupWithSilentDialOfHiddenPool)
	t.Run("FullPgxPool", d.testGroupWaitsForFullPgxPool)
	t.Run("FullPool", d.testGroupWaitsForFullPool)
	t.Run("SlowServer", d.testGroupOnSlowServer)
	t.Run("CanceledCaller", d.testCanceledMember)
	t.Run("WithdrawalInFlight", d.testWithdrawalFromRunningGroup)
	t.Run("DepartedMembers", d.testGroupUndoesDepartedMembers)
	t.Run("LateStatement", d.testLateGroupIsBarred)
	t.Run("LostReply", d.testGroupLosesReply)
	t.Run("LostLocks", d.testUnansweredReleasesOfLostLocks)
	t.Run("Renewed", d.testGroupReleasesRenewedLeases)
	t.Run("OtherLeases", d.testGroupSparesOtherLeases)
	t.Run("Successor", d.testUnansweredReleaseWithSuccessor)
	t.Run("Crash", d.testCrashDuringGroup)
}

// result is the result of an Acquire or a Release.
type result struct {
	lease locker.Lease
	err   error
}

func start(call func() (locker.Lease, error)) <-chan result {
	done := make(chan result, 1)
	go func() {
		lease, err := call()
		done <- result{lease, err}
	}()
	return done
}

func startAcquire(ctx context.Context, b *sqlbackend.Backend, req locker.Request) <-chan result {
	return start(func() (locker.Lease, error) { return b.Acquire(ctx, req) })
}

func awaitGathered(t *testing.T, b *sqlbackend.Backend, n int) {
	t.Helper()
	servertest.Eventually(t, fmt.Sprint(n, " calls are in a group"), func() bool { return b.Gathered() == n })
}

// acquireInGroup starts calls that share a statement.
func acquireInGroup(t *testing.T, b *sqlbackend.Backend, reqs ...locker.Request) (calls []<-chan result) {
	t.Helper()
	defer b.TakePlaces()()
	for _, req := range reqs {
		calls = append(calls, startAcquire(t.Context(), b, req))
	}
	awaitGathered(t, b, len(reqs))
	return calls
}

// releaseInGroup starts calls that share a statement.
func releaseInGroup(t *testing.T, b *sqlbackend.Backend, leases ...locker.Lease) (calls []<-chan result) {
	t.Helper()
	defer b.TakePlaces()()
	for _, lease := range leases {
		calls = append(calls, start(func() (locker.Lease, error) { return lease, b.Release(t.Context(), lease) }))
	}
	awaitGathered(t, b, len(leases))
	return calls
}

// succeed waits for calls that must not fail.
func succeed(t *testing.T, calls ...<-chan result) (leases []locker.Lease) {
	t.Helper()
	for _, call := range calls {
		r := servertest.Receive(t, call)
		check(t, r.err)
		leases = append(leases, r.lease)
	}
	return leases
}

func wantFailure(t *testing.T, call <-chan result, want error) {
	t.Helper()
	if err := servertest.Receive(t, call).err; !errors.Is(err, want) {
		t.Errorf("got %v, want %v", err, want)
	}
}

func requests(keys ...string) (reqs []locker.Request) {
	for _, key := range keys {
		reqs = append(reqs, request(key))
	}
	return reqs
}

func numberedKeys(n int) (keys []string) {
	for i := range n {
		keys = append(keys, strconv.Itoa(i))
	}
	return keys
}

func wantHeld(t *testing.T, b *sqlbackend.Backend, leases ...locker.Lease) {
	t.Helper()
	for _, lease := range leases {
		if h, err := b.Inspect(t.Context(), lease.Key); err != nil || h.Token != lease.Token || h.Holder != lease.Holder {
			t.Errorf("the key of %+v is %+v, %v", lease, h, err)
		}
	}
}

func wantFree(t *testing.T, b *sqlbackend.Backend, keys ...string) {
	t.Helper()
	for _, key := range keys {
		if h, err := b.Inspect(t.Context(), key); err != nil || h.Token != 0 {
			t.Errorf("key %q is %+v, %v; want it free", key, h, err)
		}
	}
}

// onApplicationPool returns a backend whose connections have no lock timeout.
func (d database) onApplicationPool(t *testing.T, table string) *sqlbackend.Backend {
	t.Helper()
	b, err := sqlbackend.New(t.Context(), d.DB, d.dialect, sqlbackend.Options{Table: table})
	check(t, err)
	t.Cleanup(func() { _ = b.Close() })
	return b
}

func (d database) testGroupResults(t *testing.T) {
	const high uint64 = 1 << 52 // as after the clock was set back
	pooler := servertest.PgBouncer(t, d.server, "transaction")
	for table, b := range map[string]*sqlbackend.Backend{
		"direct": open(t, d.url+"&table=direct&max_conns=2", locker.Config{}),
		"simple": open(t, d.url+"&table=simple&default_query_exec_mode=simple_protocol", locker.Config{}),
		"pooled": open(t, tableURL(pooler)+"&table=pooled", locker.Config{}),
		"shared": d.onApplicationPool(t, "shared"),
	} {
		t.Run(table, func(t *testing.T) {
			d.exec(t, "ALTER TABLE "+table+" ADD key int, ADD n int, ADD new_id int") // names that the statement uses
			held, expired := acquire(t, b, "held"), acquire(t, b, "expired")
			d.exec(t, fmt.Sprintf("UPDATE %s SET written_us = written_us - 60000000, token = %d WHERE lock_key = 'expired'", table, high))
			calls := acquireInGroup(t, b, requests("expired", "held", "new")...)
			wantFailure(t, calls[1], locker.ErrHeld)
			granted := succeed(t, calls[0], calls[2])
			if granted[0].Token != high+1 || granted[1].Token >= high {
				t.Errorf("tokens %d and %d, want %d and the time", granted[0].Token, granted[1].Token, high+1)
			}
			calls = releaseInGroup(t, b, expired, held)
			wantFailure(t, calls[0], locker.ErrLost)
			succeed(t, calls[1])
			wantHeld(t, b, granted...)
			wantFree(t, b, "held")
			d.cycleAnyText(t, b, table)
		})
	}
}

// cycleAnyText repeats groups until their statements are prepared.
func (d database) cycleAnyText(t *testing.T, b *sqlbackend.Backend, table string) {
	texts := []string{"NULL", `"`, `\`, `\x61`, `a","b`, "{a,b}", "');--", "?", "$1"}
	for round := range 7 {
		reqs := requests(texts...)
		for i, text := range texts {
			reqs[i].ID = text + strconv.Itoa(round)
			reqs[i].Holder = strings.Repeat(text+"é\x00", i)
			reqs[i].TTL *= 1 << i
		}
		leases := succeed(t, acquireInGroup(t, b, reqs...)...)
		wantHeld(t, b, leases...)
		wantRows := func(ttlFactor int64) {
			for _, lease := range leases {
				row := d.QueryRowContext(t.Context(), "SELECT 1 FROM "+table+" WHERE (lock_key, request_id, token, ttl_ns) = ($1, $2, $3, $4)",
					[]byte(lease.Key), lease.ID, int64(lease.Token), ttlFactor*int64(lease.TTL))
				check(t, row.Scan(new(int)))
			}
		}
		wantRows(1)
		succeed(t, releaseInGroup(t, b, leases...)...)
		wantRows(0)
	}
}

// A group that failed would go unnoticed, because its members then succeed alone.
func (d database) testGroupIsOneStatement(t *testing.T) {
	pooler := servertest.PgBouncer(t, d.server, "transaction")
	b := d.onApplicationPool(t, "counted")
	for _, b := range []*sqlbackend.Backend{
		b,
		open(t, d.url+"&table=counted&max_conns=2", locker.Config{}),
		open(t, d.url+"&table=counted&default_query_exec_mode=simple_protocol", locker.Config{}),
		open(t, tableURL(pooler)+"&table=counted", locker.Config{}),
	} {
		for range 7 { // until the statements are prepared
			wantOne := func(what string) {
				if n := d.count(t, "(SELECT DISTINCT xmin::text FROM counted) commits"); n != 1 {
					t.Fatalf("the %s took %d commits", what, n)
				}
			}
			leases := succeed(t, acquireInGroup(t, b, requests("a", "b", `"`, `\`)...)...)
			wantOne("grants")
			succeed(t, releaseInGroup(t, b, leases...)...)
			wantOne("releases")
		}
	}
}

func (d database) testGroupSize(t *testing.T) {
	b := open(t, d.url+"&table=sized&max_conns=2", locker.Config{})
	free := b.TakePlaces()
	var calls []<-chan result
	for _, req := range requests(numberedKeys(sqlbackend.MaxGroup + 2)...) {
		calls = append(calls, startAcquire(t.Context(), b, req))
	}
	servertest.Eventually(t, "a second group has the rest", func() bool { return b.Waiting() == 2 && b.Gathered() == 2 })
	free()
	wantHeld(t, b, succeed(t, calls...)...)
}

func (d database) testSameKeyInGroup(t *testing.T) {
	b := open(t, d.url+"&table=twice&max_conns=2", locker.Config{})
	free := b.TakePlaces()
	first := startAcquire(t.Context(), b, request("k"))
	servertest.Eventually(t, "the group waits", func() bool { return b.Waiting() == 1 })
	second := startAcquire(t.Context(), b, request("k"))
	servertest.Eventually(t, "the second call waits alone", func() bool { return b.Waiting() == 2 })
	free()
	wantHeld(t, b, succeed(t, first)...)
	wantFailure(t, second, locker.ErrHeld)
}

// Groups that write in the same order cannot deadlock.
func (d database) testGroupWritesInKeyOrder(t *testing.T) {
	b := open(t, d.url+"&table=ordered", locker.Config{})
	keys := numberedKeys(20)
	succeed(t, acquireInGroup(t, b, requests(keys...)...)...)
	slices.Sort(keys)
	if got := inSession(t, b, "SELECT string_agg(encode(lock_key, 'escape'), ' ' ORDER BY ctid) FROM ordered"); got != strings.Join(keys, " ") {
		t.Errorf("the rows were written in the order %s", got)
	}
}

func (d database) testRenewalPrecedesGroup(t *testing.T) {
	ctx, b := t.Context(), open(t, d.url+"&table=first&max_conns=2", locker.Config{})
	renewed, released := acquire(t, b, "renewed"), acquire(t, b, "released")
	free := b.TakePlaces()
	var calls []<-chan result
	for i, call := range []func() (locker.Lease, error){
		func() (locker.Lease, error) { return b.Acquire(ctx, request("granted")) },
		func() (locker.Lease, error) { return released, b.Release(ctx, released) },
		func() (locker.Lease, error) { return b.Extend(ctx, renewed) },
	} {
		calls = append(calls, start(call))
		servertest.Eventually(t, "the call waits", func() bool { return b.Waiting() == i+1 })
	}
	free()
	succeed(t, calls...)
	if got := inSession(t, b, "SELECT string_agg(encode(lock_key, 'escape'), ' ' ORDER BY written_us) FROM first"); got != "renewed released granted" {
		t.Errorf("the rows were written in the order %s", got)
	}
}
