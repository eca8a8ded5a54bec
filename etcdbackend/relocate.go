package etcdbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker/etcdbackend/internal/lease"
	"github.com/locker/locker/etcdbackend/internal/queue"
)

// A leader that was frozen and replaced can revoke a lease one TTL after the last keepalive that it saw
// (https://github.com/etcd-io/etcd/issues/15247). It does not know the leases that its successors have
// granted. So a lock that is renewed after an election is relocated: its entry moves to a new lease.
//
//	lease -- grant --> lease and next -- the move is confirmed --> next
//	                   lease and next -- the entry or next is gone --> lease
//
// A move without a reply can take effect at any time. So next is kept until a move has had one.

// A placement says which leases keep a request's entry.
type placement struct {
	lease *lease.Lease
	next  *lease.Lease // nil unless a relocation is under way; the entry can then be on either
	entry *queue.OwnEntry
}

// leases returns the leases that can have the entry.
func (p placement) leases() []*lease.Lease {
	if p.next == nil {
		return []*lease.Lease{p.lease}
	}
	return []*lease.Lease{p.lease, p.next}
}

// placed returns the placement of a granted request. The caller need not have locked r.
func (r *request) placed() placement {
	r.placing.Lock()
	defer r.placing.Unlock()
	return r.placement
}

// place changes the placement of a granted request. The caller has locked r.
func (r *request) place(p placement) {
	r.placing.Lock()
	defer r.placing.Unlock()
	r.placement = p
}

// validity returns the Start and the TTL of a granted request. The caller need not have locked r.
//
// It reads Start under r.placing. So a relocation sees every Start that was returned without next.
func (r *request) validity() (start time.Time, ttl time.Duration) {
	r.placing.Lock()
	defer r.placing.Unlock()
	start = r.lease.Start()
	if r.next != nil && r.next.Start().Before(start) {
		start = r.next.Start()
	}
	return start, r.lease.TTL
}

var errLateLease = errors.New("the new lease was granted too late")

// relocate moves r's entry to a new lease, or resumes that. The caller has locked r.
func (b *Backend) relocate(ctx context.Context, r *request) error {
	if r.next == nil {
		next, err := b.leases.Grant(ctx, r.lease.TTL)
		if err != nil {
			return err
		}
		if next.Age() > next.TTL/2 { // every renewal would need it, and it may expire before the first
			b.leases.DiscardEmpty(next.ID)
			return errLateLease
		}
		r.place(placement{lease: r.lease, next: next, entry: r.entry})
	}
	err := b.moveToNext(ctx, r)
	switch {
	case err == nil:
		b.keepNext(r)
	case errors.Is(err, queue.ErrGone):
		b.dropNext(r)
	}
	return err
}

// moveToNext attaches r's entry to r.next.
func (b *Backend) moveToNext(ctx context.Context, r *request) error {
	endsSooner := r.next.Start().Before(r.lease.Start())
	if endsSooner { // the holder counts on a renewal that began after the grant
		if err := b.renewWithRetry(ctx, r); err != nil {
			return err
		}
	}
	return b.queues.Relocate(ctx, r.entry.Entry, r.next.ID)
}

// keepNext ends a relocation after which the entry cannot be on r.lease. That lease is not reused, because
// the entry's key is named after it.
func (b *Backend) keepNext(r *request) {
	former := r.lease
	r.place(placement{lease: r.next, entry: b.queues.Successor(r.entry.Entry, r.next.ID, r.entry.Value)})
	b.leases.DiscardEmpty(former.ID)
}

// dropNext ends a relocation after which the entry cannot be on r.next.
func (b *Backend) dropNext(r *request) {
	unused := r.next
	r.place(placement{lease: r.lease, entry: r.entry})
	b.leases.DiscardEmpty(unused.ID)
}

// relocateBeforeUse relocates a lock that is about to be returned, if it needs that. A former leader may
// already take a waiter's lease for expired. The caller has locked r.
//
// It spends no more of the TTL than a fresh lease may lack, and leaves the rest to the background. Its only
// error is [queue.ErrGone].
func (b *Backend) relocateBeforeUse(ctx context.Context, r *request) error {
	if r.lease.Exposed() && !b.relocations.paused() {
		ctx, cancel := context.WithTimeout(ctx, r.lease.TTL/10)
		defer cancel()
		if err := b.relocate(ctx, r); errors.Is(err, queue.ErrGone) {
			return err
		}
	}
	b.relocateSoon(r)
	return nil
}
