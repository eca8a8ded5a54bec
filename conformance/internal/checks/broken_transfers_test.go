package checks

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
	"github.com/locker/locker/membackend"
)

// transferBug is a planted bug in Transfer.
type transferBug string

const (
	releasesThenAcquires transferBug = "a transfer releases and acquires"
	returnsAnotherToken  transferBug = "a transfer changes the token"
	sharesTheLease       transferBug = "both sides own the lease"
	ignoresTheID         transferBug = "a transfer checks only the token"
	keepsTheTTL          transferBug = "a transfer keeps the TTL"
	revivesALease        transferBug = "a transfer revives a lease"
	refusesARepeat       transferBug = "a repeated transfer is refused"
	releasesByToken      transferBug = "the former holder can release"
	transfersForAnyone   transferBug = "transfers for anyone"
	dropsLost            transferBug = "a transfer drops Lost"
	ignoresAWithdrawal   transferBug = "a withdrawn request receives a lease"
	errorMeansNotMoved   transferBug = "a lost reply is reported as a lost lease"
	transfersReaders     transferBug = "a reader is transferred"
)

var plantedTransferBugs = []struct {
	bug   transferBug
	check string
}{
	{releasesThenAcquires, "transfer"},
	{returnsAnotherToken, "transfer"},
	{sharesTheLease, "transfer-once"},
	{ignoresTheID, "transfer-once"},
	{keepsTheTTL, "transfer-expiry"},
	{revivesALease, "transfer-expiry"},
	{refusesARepeat, "transfer-faults"},
	{errorMeansNotMoved, "transfer-faults"},
	{dropsLost, "transfer-expiry"},
	{ignoresAWithdrawal, "transfer-faults"},
	{releasesByToken, "transfer"},
	{releasesByToken, "transfer-faults"},
	{transfersForAnyone, "transfer"},
}

// badTransfers is the memory backend with one transferBug.
type badTransfers struct {
	*membackend.Backend
	bug  transferBug
	seen sync.Map // the IDs to which it has transferred
}

func (b *badTransfers) TransfersFor(t locker.Transferer) bool {
	return t == b || b.bug == transfersForAnyone
}

func (b *badTransfers) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	held, _ := b.Inspect(ctx, from.Key)
	_, repeated := b.seen.LoadOrStore(to.ID, true)
	ttl := to.TTL
	switch {
	case b.bug == releasesThenAcquires:
		_ = b.Backend.Release(ctx, locker.Lease{Key: from.Key, ID: from.ID})
		to.NoWait = true
		return b.Acquire(ctx, to)
	case b.bug == sharesTheLease && held.ID == from.ID && held.Token == from.Token, b.bug == transfersReaders && held.Readers > 0:
		return locker.Lease{Key: to.Key, ID: to.ID, Holder: to.Holder, Token: from.Token, TTL: ttl, Start: time.Now()}, nil
	case b.bug == ignoresTheID && held.ID != "" && held.ID != to.ID:
		from.ID = held.ID
	case b.bug == keepsTheTTL:
		to.TTL = max(held.Remaining, locker.MinTTL)
	case b.bug == revivesALease && held.Token == 0:
		return b.Acquire(ctx, to)
	case b.bug == dropsLost:
		to.Lost = nil
	case b.bug == refusesARepeat && repeated:
		return locker.Lease{}, locker.ErrLost
	}
	lease, err := b.Backend.Transfer(ctx, from, to)
	if lease.TTL = ttl; b.bug == returnsAnotherToken {
		lease.Token++
	}
	return lease, err
}

func (b *badTransfers) Release(ctx context.Context, lease locker.Lease) error {
	if held, _ := b.Inspect(ctx, lease.Key); b.bug == ignoresAWithdrawal && lease.Token == 0 && held.ID != lease.ID {
		return nil
	}
	if held, _ := b.Inspect(ctx, lease.Key); b.bug == releasesByToken && held.Token == lease.Token && held.Token != 0 {
		lease.ID = held.ID
	}
	return b.Backend.Release(ctx, lease)
}

// losesOnError returns ErrLost for every Transfer that fails.
type losesOnError struct{ locker.Locker }

func (l *losesOnError) TransfersFor(t locker.Transferer) bool { return t == l }

func (l *losesOnError) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	lease, err := faultnet.Transferer(l.Locker).Transfer(ctx, from, to)
	if err != nil {
		err = locker.ErrLost
	}
	return lease, err
}

func TestBrokenTransfers(t *testing.T) {
	run := func(t *testing.T, bug transferBug, want Outcome, names ...string) {
		onFakeClock(t, func(t *testing.T) {
			store := membackend.NewStore()
			h := Harness{TTL: 500 * time.Millisecond, Artifacts: t.TempDir()}
			h.Expire = func(_ context.Context, lease locker.Lease) error {
				store.Expire(lease.Key)
				return nil
			}
			h.Open = func(_ context.Context, net *Network) (locker.Locker, error) {
				l := net.Wrap(&badTransfers{Backend: store.Locker(), bug: bug})
				if bug == errorMeansNotMoved {
					l = &losesOnError{l}
				}
				return l, nil
			}
			newTestSuite(t, h).runChecks(t.Context(), checksNamed(t, names...), func(r Result) {
				if r.Outcome != want || strings.Contains(r.Seen, "watchdog") {
					t.Errorf("want %v, got %v", want, r)
				}
			})
		})
	}
	t.Run("correct", func(t *testing.T) {
		run(t, "", Passed, "transfer", "transfer-once", "transfer-expiry", "transfer-faults")
	})
	for _, p := range plantedTransferBugs {
		t.Run(strings.ReplaceAll(string(p.bug), " ", "-"), func(t *testing.T) { run(t, p.bug, Failed, p.check) })
	}
}

func TestTransferOfAReaderIsAFaultOfExclusion(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		store := membackend.NewStore()
		h := Harness{TTL: 500 * time.Millisecond, Open: func(_ context.Context, net *Network) (locker.Locker, error) {
			return net.Wrap(&badTransfers{Backend: store.Locker(), bug: transfersReaders}), nil
		}}
		saw(t, runNamed(t, h, "transfer-once"), Failed, "[exclusion]", "is a reader's")
	})
}
