package checks

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

// agingBug is a planted bug that shows only after some time.
type agingBug string

const (
	sweepIgnoresExtend     agingBug = "the clean-up ignores renewals"
	sweepIgnoresBatch      agingBug = "the clean-up ignores batches"
	sweepIgnoresTransfer   agingBug = "the clean-up ignores transfers"
	sweepIgnoresReaders    agingBug = "the clean-up counts from the first reader"
	sweepCountsFromRelease agingBug = "the clean-up counts from an earlier release"
	sweepCountsFromCleanup agingBug = "the clean-up counts from an earlier withdrawal"
	sweepCountsFromExpiry  agingBug = "the clean-up counts from an earlier expiry"
	sweepKeepsFirstGrant   agingBug = "the clean-up adds a new TTL to the time of the first grant"
	sweepKeepsFirstOwner   agingBug = "the clean-up adds a transfer's TTL to the time of the first grant"
	renewalsAddUp          agingBug = "each renewal adds a TTL"
	oldRenewalsFail        agingBug = "an old lease cannot be renewed"
	placesAddUp            agingBug = "each poll adds a TTL to the waiter's position"
	oldWaitersGiveUp       agingBug = "an old waiter stops polling"
	revivesForgotten       agingBug = "Extend revives a lease whose record was removed"
	oldLeasesStay          agingBug = "an old lease is not released"
	expiredWriterBlocks    agingBug = "an expired writer refuses readers"
	expiredWriterReturns   agingBug = "an expired writer is renewed among readers"
)

var plantedAgingBugs = []struct {
	bug   agingBug
	check string
	class Class
	want  string
}{
	{sweepIgnoresExtend, "long-leases", Exclusion, "renewed lease"},
	{sweepIgnoresBatch, "long-leases", Exclusion, "renewed in batches"},
	{sweepIgnoresTransfer, "long-leases", Exclusion, "transferred"},
	{sweepIgnoresReaders, "long-leases", Exclusion, "a shared lease"},
	{sweepCountsFromRelease, "long-leases", Exclusion, "key that"},
	{sweepCountsFromCleanup, "long-leases", Exclusion, "withdrawn before"},
	{sweepCountsFromExpiry, "long-leases", Exclusion, "waited for another to expire"},
	{sweepKeepsFirstGrant, "long-leases", Exclusion, "keeps being reused"},
	{sweepKeepsFirstOwner, "long-leases", Exclusion, "keeps being transferred"},
	{renewalsAddUp, "long-leases", Liveness, "add up its TTLs"},
	{oldRenewalsFail, "long-leases", Liveness, "renewals in a row failed"},
	{placesAddUp, "long-leases", Liveness, "a dead waiter still blocks"},
	{oldWaitersGiveUp, "long-leases", Liveness, "an old waiter has not got the key"},
	{revivesForgotten, "long-leases", Hygiene, "Extend revived a lease"},
	{oldLeasesStay, "long-leases", Liveness, "is stuck"},
	{expiredWriterBlocks, "readers-expiry", Liveness, ""},
	{expiredWriterReturns, "readers-expiry", Exclusion, "while a reader held"},
}

// tablePoll is the poll interval of a table's waiters.
const tablePoll = 100 * time.Millisecond

// table is a server that keeps a row for each key, and removes the row some time after its leases have
// ended. The leases themselves are in a memory store.
type table struct {
	bug       agingBug
	retention time.Duration
	store     *membackend.Store

	mu   sync.Mutex
	rows map[string]*tableRow
}

type tableRow struct {
	created time.Time
	sweepAt time.Time
	ended   string // "release" or "withdrawal" if that ended the last lease
	writer  string // the ID of the last writer, until it is released

	waiter      string // the ID of the request that is next
	waiterUntil time.Time
}

// withRow calls f with the key's row, which is new if the clean-up has removed the old one.
func (s *table) withRow(key string, f func(*tableRow)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if r := s.rows[key]; r != nil && !r.sweepAt.IsZero() && time.Now().After(r.sweepAt) {
		delete(s.rows, key)
		s.store.Expire(key)
	}
	if s.rows[key] == nil {
		s.rows[key] = &tableRow{created: time.Now()}
	}
	f(s.rows[key])
}

// keep postpones the removal of a row until after a lease, unless the table has the given bug.
func (s *table) keep(r *tableRow, lease locker.Lease, unless agingBug) {
	if at := lease.Start.Add(lease.TTL + s.retention); at.After(r.sweepAt) && s.bug != unless {
		r.sweepAt = at
	}
}

func (s *table) isOld(since time.Time) bool { return time.Since(since) > s.retention }

// tableLocker is a client of a table.
type tableLocker struct {
	*membackend.Backend
	*table
}

func (l *tableLocker) Capabilities() locker.Capabilities {
	caps := l.Backend.Capabilities()
	caps.Fair, caps.Notifies, caps.Fallback = false, false, tablePoll
	return caps
}

func (l *tableLocker) Acquire(ctx context.Context, req locker.Request) (lease locker.Lease, err error) {
	for began := time.Now(); ; {
		l.withRow(req.Key, func(r *tableRow) { lease, err = l.poll(ctx, r, req) })
		if req.NoWait || !errors.Is(err, locker.ErrHeld) {
			return lease, err
		}
		if l.bug == oldWaitersGiveUp && l.isOld(began) {
			<-ctx.Done()
		}
		if !sometimes(ctx, tablePoll/2, tablePoll) {
			return lease, errors.Join(ctx.Err(), err)
		}
	}
}

func (l *tableLocker) poll(ctx context.Context, r *tableRow, req locker.Request) (locker.Lease, error) {
	if r.waiter != req.ID && time.Now().Before(r.waiterUntil) || l.bug == expiredWriterBlocks && req.Shared && r.writer != "" {
		return locker.Lease{}, locker.ErrHeld
	}
	held, _ := l.Inspect(ctx, req.Key)
	waits := !req.NoWait
	req.NoWait = true
	lease, err := l.Backend.Acquire(ctx, req)
	if err != nil {
		if waits && l.bug == placesAddUp && r.waiter == req.ID {
			r.waiterUntil = r.waiterUntil.Add(2 * tablePoll)
		} else if waits {
			r.waiter, r.waiterUntil = req.ID, time.Now().Add(2*tablePoll)
		}
		return lease, err
	}
	unless := agingBug("none")
	switch {
	case held.Token != 0:
		unless = sweepIgnoresReaders
	case r.ended == "release":
		unless = sweepCountsFromRelease
	case r.ended == "withdrawal":
		unless = sweepCountsFromCleanup
	case !r.sweepAt.IsZero():
		unless = sweepCountsFromExpiry
	}
	l.keep(r, lease, unless)
	if l.bug == sweepKeepsFirstGrant && r.ended == "release" {
		r.sweepAt = r.created.Add(lease.TTL + l.retention)
	}
	r.ended, r.waiter, r.waiterUntil = "", "", time.Time{}
	if !req.Shared {
		r.writer = req.ID
	}
	return lease, nil
}

func (l *tableLocker) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return l.extend(ctx, lease, sweepIgnoresExtend)
}

func (l *tableLocker) BatchLimit(locker.Locker) int { return 10 }

func (l *tableLocker) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		results[i].Lease, results[i].Err = l.extend(ctx, lease, sweepIgnoresBatch)
	}
	return results
}

func (l *tableLocker) extend(ctx context.Context, lease locker.Lease, unless agingBug) (_ locker.Lease, err error) {
	l.withRow(lease.Key, func(r *tableRow) {
		held, _ := l.Inspect(ctx, lease.Key)
		stored := lease
		lease.Start = time.Now()
		switch {
		case l.bug == oldRenewalsFail && held.ID == lease.ID && l.isOld(r.created):
			err = locker.ErrUnavailable
			return
		case l.bug == revivesForgotten && r.sweepAt.IsZero(), l.bug == expiredWriterReturns && r.writer == lease.ID && held.ID != lease.ID:
			return
		case l.bug == renewalsAddUp:
			stored.TTL += held.Remaining
		}
		if stored, err = l.Backend.Extend(ctx, stored); err == nil {
			l.keep(r, stored, unless)
		}
	})
	return lease, err
}

func (l *tableLocker) Release(ctx context.Context, lease locker.Lease) (err error) {
	l.withRow(lease.Key, func(r *tableRow) {
		held, _ := l.Inspect(ctx, lease.Key)
		if l.bug == oldLeasesStay && held.Remaining > time.Minute && l.isOld(r.created) {
			return
		}
		if err = l.Backend.Release(ctx, lease); r.writer == lease.ID && held.ID == lease.ID {
			r.writer, r.ended = "", "release"
			if lease.Token == 0 {
				r.ended = "withdrawal"
			}
		}
	})
	return err
}

func (l *tableLocker) TransfersFor(t locker.Transferer) bool { return t == l }

func (l *tableLocker) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (lease locker.Lease, err error) {
	l.withRow(from.Key, func(r *tableRow) {
		if lease, err = l.Backend.Transfer(ctx, from, to); err == nil {
			l.keep(r, lease, sweepIgnoresTransfer)
			r.writer = to.ID
		}
		if err == nil && l.bug == sweepKeepsFirstOwner {
			r.sweepAt = r.created.Add(lease.TTL + l.retention)
		}
	})
	return lease, err
}

func tableHarness(bug agingBug, retention time.Duration) Harness {
	server := &table{bug: bug, retention: retention, store: membackend.NewStore(), rows: make(map[string]*tableRow)}
	return Harness{TTL: time.Second, Open: func(_ context.Context, net *Network) (locker.Locker, error) {
		return net.Wrap(&tableLocker{server.store.Locker(), server}), nil
	}}
}

// A quick clean-up shows in every run. One that waits for a minute needs a Soak.
func TestAgingBugsAreCaught(t *testing.T) {
	for retention, soak := range map[time.Duration]time.Duration{4 * time.Second: 0, time.Minute: 2 * time.Minute} {
		run := func(t *testing.T, bug agingBug, check string) (r Result) {
			if soak > 0 {
				servertest.Long(t)
			}
			onFakeClock(t, func(t *testing.T) {
				h := tableHarness(bug, retention)
				h.Soak = soak
				newTestSuite(t, h).runChecks(t.Context(), checksNamed(t, check), func(got Result) { r = got })
			})
			return r
		}
		t.Run(retention.String()+"/correct", func(t *testing.T) {
			saw(t, run(t, "", "long-leases"), Passed)
			saw(t, run(t, "", "readers-expiry"), Passed)
		})
		for _, p := range plantedAgingBugs {
			t.Run(retention.String()+"/"+string(p.bug), func(t *testing.T) {
				r := run(t, p.bug, p.check)
				saw(t, r, Failed, "["+p.class.String()+"]", p.want)
				t.Log(r)
			})
		}
	}
}
