package checks

import (
	"context"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// keptByKey remembers one lease for each key, as a wrapper around a lock library often does. One of its
// calls uses that lease, whichever it was given. A lease of another Locker is never affected.
type keptByKey struct {
	*membackend.Backend
	call    string // the name of the staleCall that has the bug
	readers bool   // the bug affects readers instead of writers
	latest  leases
}

// target returns the lease on which a call acts.
func (k *keptByKey) target(call string, lease locker.Lease) locker.Lease {
	if latest, ok := k.latest.get(lease.Key); ok && call == k.call {
		return latest
	}
	return lease
}

func (k *keptByKey) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	lease, err := k.Backend.Acquire(ctx, req)
	switch latest, ok := k.latest.get(req.Key); {
	case err == nil && req.Shared == k.readers:
		k.latest.put(req.Key, lease)
	case err != nil && ok && k.call == "Acquire":
		_ = k.Backend.Release(ctx, latest) // it cleans up after the failure
	}
	return lease, err
}

func (k *keptByKey) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	return k.Backend.Extend(ctx, k.target("Extend", lease))
}

func (k *keptByKey) BatchLimit(locker.Locker) int { return 1 }

func (k *keptByKey) ExtendBatch(ctx context.Context, batch []locker.Lease) []locker.ExtendResult {
	lease, err := k.Backend.Extend(ctx, k.target("ExtendBatch", batch[0]))
	return []locker.ExtendResult{{Lease: lease, Err: err}}
}

func (k *keptByKey) Release(ctx context.Context, lease locker.Lease) error {
	if lease.Token == 0 {
		return k.Backend.Release(ctx, k.target("Release by ID", lease))
	}
	return k.Backend.Release(ctx, k.target("Release", lease))
}

func (k *keptByKey) TransfersFor(t locker.Transferer) bool { return t == k }

func (k *keptByKey) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	lease, err := k.Backend.Transfer(ctx, k.target("Transfer", from), to)
	if err == nil && !k.readers {
		k.latest.put(to.Key, lease)
	}
	return lease, err
}

func (k *keptByKey) Break(ctx context.Context, held locker.Holding) error {
	held.Token = k.target("Break", locker.Lease{Key: held.Key, Token: held.Token}).Token
	return k.Backend.Break(ctx, held)
}

func keptByKeyHarness(call string, readers bool) func() Harness {
	return func() Harness {
		store, h := membackend.NewStore(), memory()
		h.Open = func(_ context.Context, net *Network) (locker.Locker, error) {
			return net.Wrap(&keptByKey{Backend: store.Locker(), call: call, readers: readers}), nil
		}
		return h
	}
}

func TestStaleCallThatReachesItsOwnSuccessorIsCaught(t *testing.T) {
	forReaders := []string{"Extend", "ExtendBatch", "Release", "Release by ID", "Break"}
	forWriters := append([]string{"Acquire", "Transfer"}, forReaders...)
	for _, c := range []struct {
		check, stale string
		calls        []string
	}{
		{"no-resurrection", "stale writer", forWriters},
		{"no-resurrection", "stale reader", forReaders},
		{"release-twice", "stale writer", forWriters},
		{"release-twice", "stale reader", forReaders},
		{"transfer", "transferred", []string{"Acquire", "Extend", "ExtendBatch", "Release", "Release by ID", "Transfer"}},
	} {
		readers := c.stale == "stale reader"
		t.Run(c.check+"/"+c.stale, func(t *testing.T) {
			checkRemote(t, keptByKeyHarness("", readers), c.check, Passed)
			for _, call := range c.calls {
				t.Run(call, func(t *testing.T) {
					checkRemote(t, keptByKeyHarness(call, readers), c.check, Failed, "[exclusion]", c.stale+", "+call+`", whose successor`)
				})
			}
		})
	}
}
