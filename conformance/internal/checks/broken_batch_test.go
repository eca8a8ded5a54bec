package checks

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
)

// batchBug is a bug that can be planted in a batcher.
type batchBug string

const (
	correctBatches              batchBug = "correct"
	batchesForAnyone            batchBug = "batches-for-anyone"
	batchFailsTogether          batchBug = "batch-fails-together"
	batchHidesLoss              batchBug = "batch-hides-loss"
	batchSortsResults           batchBug = "batch-sorts-results"
	batchMergesKeys             batchBug = "batch-merges-keys" // leases on one key share a result
	batchSharesTTL              batchBug = "batch-shares-ttl"
	batchSharesTTLButKeepsLater batchBug = "batch-shares-ttl-but-keeps-the-later-expiry"
	batchReportsLastTTL         batchBug = "batch-reports-the-last-ttl"
	batchSharesKey              batchBug = "batch-shares-key"
	batchSharesID               batchBug = "batch-shares-id"
	batchSharesToken            batchBug = "batch-shares-token"
	batchStartsAtReply          batchBug = "batch-starts-at-reply"
	batchIgnoresErrors          batchBug = "batch-ignores-errors"
	batchWaitsTooLong           batchBug = "batch-waits-too-long"
	shardSendsRequests          batchBug = "shard-sends-requests"
)

var plantedBatchBugs = []struct {
	bug         batchBug
	check, want string
}{
	{batchesForAnyone, "extend-batch", "BatchLimit is not 0"},
	{batchFailsTogether, "extend-batch", "failed for the held key"},
	{batchHidesLoss, "extend-batch", "for the ended lease"},
	{batchHidesLoss, "break", "ExtendBatch after Break"},
	{batchHidesLoss, "restart", "ExtendBatch of a lost lease"},
	{batchSortsResults, "extend-batch", "in the place of"},
	{batchMergesKeys, "extend-batch", "failed for the held key"},
	{batchSharesTTL, "extend-batch", "should be held"},
	{batchSharesTTLButKeepsLater, "extend-batch", "get its own TTL"},
	{batchReportsLastTTL, "extend-batch", "get its own TTL"},
	{batchSharesKey, "extend-batch", "failed for the held key"},
	{batchSharesID, "extend-batch", "failed for the held key"},
	{batchSharesToken, "extend-batch", "changed the token"},
	{batchStartsAtReply, "extend-batch", "after it sent the request"},
	{batchWaitsTooLong, "extend-batch", `/short": locker: lock lost`},
	{batchIgnoresErrors, "extend-batch-under-faults", "two holders"},
	{shardSendsRequests, "shard", "calls of Shard sent"},
}

// batcher adds batches and shards to a Locker.
type batcher struct {
	locker.Locker
	bug  batchBug
	used *atomic.Bool // if not nil, set by ExtendBatch
}

func (b *batcher) Unwrap() locker.Locker { return b.Locker }

func (b *batcher) BatchLimit(l locker.Locker) int {
	if l != b && b.bug != batchesForAnyone {
		return 0
	}
	return 16
}

func (b *batcher) Shard(lease locker.Lease) string {
	if b.bug == shardSendsRequests {
		_, _ = b.Extend(context.Background(), lease)
	}
	return "the only one"
}

func (b *batcher) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	if b.used != nil {
		b.used.Store(true)
	}
	if b.bug == batchWaitsTooLong {
		time.Sleep(2 * time.Second)
	}
	results := make([]locker.ExtendResult, len(leases))
	for i, lease := range leases {
		switch b.bug {
		case batchSharesTTL:
			lease.TTL = leases[0].TTL
		case batchSharesTTLButKeepsLater:
			lease.TTL = max(leases[0].TTL, remaining(lease))
		case batchSharesKey:
			lease.Key = leases[0].Key
		case batchSharesID:
			lease.ID = leases[0].ID
		}
		start, r := time.Now(), &results[i]
		r.Lease, r.Err = b.Extend(ctx, lease)
		r.Lease.TTL = leases[i].TTL
		switch {
		case b.bug == batchReportsLastTTL:
			r.Lease.TTL = leases[len(leases)-1].TTL
		case b.bug == batchSharesToken:
			r.Lease.Token = leases[0].Token
		case b.bug == batchStartsAtReply:
			r.Lease.Start = time.Now()
		case b.bug == batchMergesKeys:
			*r = results[slices.IndexFunc(leases, func(l locker.Lease) bool { return l.Key == lease.Key })]
		case b.bug == batchHidesLoss && errors.Is(r.Err, locker.ErrLost), b.bug == batchIgnoresErrors && !known(r.Err):
			lease.Start = start
			*r = locker.ExtendResult{Lease: lease}
		}
	}
	failed := slices.IndexFunc(results, func(r locker.ExtendResult) bool { return r.Err != nil })
	switch {
	case b.bug == batchFailsTogether && failed >= 0:
		return slices.Repeat(results[failed:failed+1], len(results))
	case b.bug == batchSortsResults:
		slices.Reverse(results)
	}
	return results
}

func batchHarness(t *testing.T, bug batchBug) Harness {
	t.Helper()
	h := faultyLocker{}.harness(t)
	open := h.Open
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return &batcher{Locker: l, bug: bug}, err
	}
	return h
}

func TestPlantedBatchBugsAreCaught(t *testing.T) {
	for _, planted := range plantedBatchBugs {
		t.Run(string(planted.bug), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := newTestSuite(t, batchHarness(t, planted.bug))
				saw(t, s.once(t.Context(), checksNamed(t, planted.check)[0]), Failed, planted.want)
			})
		})
	}
}

func TestShiftedResultsAreCaught(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		saw(t, runNamed(t, remoteHarness("", "", 0), "extend-batch"), Passed)
		r := runNamed(t, remoteHarness("ExtendBatch", resendShiftsResults, 0), "extend-batch")
		saw(t, r, Failed, "[exclusion]", "after a reply was cut off")
	})
}

func TestSharedTTLIsCaughtOnADistantServer(t *testing.T) {
	t.Setenv("CI", "")
	faketime.Test(t, func(t *testing.T) {
		h := faultyLocker{}.harness(t)
		open := h.Open
		h.TTL = 2 * time.Second
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			net.Delay(0, 30*time.Millisecond)
			l, err := open(ctx, net)
			return &batcher{Locker: l, bug: batchSharesTTLButKeepsLater}, err
		}
		saw(t, runNamed(t, h, "extend-batch"), Failed, "get its own TTL")
	})
}

// The check is still in time for its probes, and a failure does not cut its other calls short.
func TestBatchesOnASlowServer(t *testing.T) {
	for bug, want := range map[batchBug]Outcome{correctBatches: Passed, batchFailsTogether: Failed} {
		faketime.Test(t, func(t *testing.T) {
			h := batchHarness(t, bug)
			open := h.Open
			h.TTL = time.Second
			h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
				net.Delay(0, 14*time.Millisecond) // for each lease, so the batches use up most of the TTL
				return open(ctx, net)
			}
			r := runNamed(t, h, "extend-batch")
			saw(t, r, want)
			if strings.Contains(r.Seen, context.Canceled.Error()) {
				t.Errorf("the check blames the backend for its own cancellation: %v", r)
			}
		})
	}
}

// A slow login delays the batch, so that a lease which the check has let age can end before it.
func TestLateBatchMayFindALeaseEnded(t *testing.T) {
	for _, test := range []struct {
		name  string
		key   string // whose Acquire logs in
		login time.Duration
		bug   batchBug
		want  Outcome
		text  string
	}{
		{"just in time", "/short", 900 * time.Millisecond, correctBatches, Passed, ""},
		{"lost while valid", "/short", 900 * time.Millisecond, batchSharesID, Failed, `/longer": locker: lock lost`},
		{"late for the longer lease", "/short", 1100 * time.Millisecond, correctBatches, Skipped, "too slow to renew"},
		{"late for a short lease", "/short too", 800 * time.Millisecond, correctBatches, Skipped, "too slow to renew"},
		{"late and broken", "/short", 1100 * time.Millisecond, batchFailsTogether, Failed, "failed for the held key"},
	} {
		t.Run(test.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				h := faultyLocker{client: always(slowLoginFor(test.key, test.login))}.harness(t)
				open := h.Open
				h.TTL = time.Second
				h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
					l, err := open(ctx, net)
					return &batcher{Locker: l, bug: test.bug}, err
				}
				saw(t, runNamed(t, h, "extend-batch"), test.want, test.text)
			})
		})
	}
}

// slowLoginFor delays the Acquire of a key with the suffix, before its lease starts.
func slowLoginFor(suffix string, delay time.Duration) fault {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			if strings.HasSuffix(req.Key, suffix) {
				time.Sleep(delay)
			}
			return f.Locker.Acquire(ctx, req)
		}
	}
}

// sharesState keeps each lease in its own State, and gives all results of a batch that of the first.
type sharesState struct{ *batcher }

func (s sharesState) BatchLimit(l locker.Locker) int {
	if l != s {
		return 0
	}
	return 16
}

func (s sharesState) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	results := s.batcher.ExtendBatch(ctx, leases)
	for i := range results {
		results[i].Lease.State = leases[0]
	}
	return results
}

func (s sharesState) Release(ctx context.Context, lease locker.Lease) error {
	if inState, ok := lease.State.(locker.Lease); ok {
		lease = inState
	}
	return s.batcher.Release(ctx, lease)
}

func TestBatchThatSharesAStateIsCaught(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := batchHarness(t, correctBatches)
		open := h.Open
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return sharesState{l.(*batcher)}, err
		}
		saw(t, runNamed(t, h, "extend-batch"), Failed, "should be free")
	})
}

// The batcher is behind Wrap in the second harness, which must forward batches and shards.
func TestCorrectBatchesPass(t *testing.T) {
	for _, c := range batchChecks {
		faketime.Test(t, func(t *testing.T) {
			server := newMortal(false)
			wrapped := Harness{TTL: time.Second, Open: func(_ context.Context, net *Network) (locker.Locker, error) {
				return net.Wrap(&batcher{Locker: server.connect(), bug: correctBatches}), nil
			}}
			for _, h := range []Harness{batchHarness(t, correctBatches), wrapped} {
				saw(t, newTestSuite(t, h).once(t.Context(), c), Passed)
			}
		})
	}
}

// splitRenewals sends batches to a broken Locker, and single renewals to the correct one inside it.
type splitRenewals struct {
	*batcher
	correct locker.Locker
}

func (splitRenewals) BatchLimit(locker.Locker) int { return 16 }

func (s splitRenewals) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return s.correct.Extend(ctx, lease)
}

func TestSessionBugsOfBatchesAreCaught(t *testing.T) {
	for check, bug := range map[string]sessionBug{"slow-renewal": timesOutInSilence, "stale-after-restart": killsOnExtend} {
		onFakeClock(t, func(t *testing.T) {
			h := sessionHarness(t, bug)
			open := h.Open
			h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
				l, err := open(ctx, net)
				return splitRenewals{&batcher{Locker: l}, l.(*sessionLocker).Locker}, err
			}
			saw(t, runNamed(t, h, check), Failed, "[exclusion]")
		})
	}
}

func TestClientsOfTheSuiteRenewInBatches(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var batched atomic.Bool
		h := faultyLocker{}.harness(t)
		open := h.Open
		h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return &batcher{Locker: l, bug: correctBatches, used: &batched}, err
		}
		saw(t, newTestSuite(t, h).once(t.Context(), checksNamed(t, "locks-are-not-forgotten")[0]), Passed)
		if !batched.Load() {
			t.Error("the check's Client never called ExtendBatch")
		}
	})
}
