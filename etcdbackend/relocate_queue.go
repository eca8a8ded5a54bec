package etcdbackend

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/locker/locker/etcdbackend/internal/queue"
	"github.com/locker/locker/internal/pace"
)

// Relocations run in the background, because their writes can be slow or refused while renewals work.

const (
	// maxRelocators limits the relocations in flight. It leaves half of the grants' lane to new locks.
	maxRelocators = 32
	// slowRenewal is the time after which a renewal makes relocations pause. It leaves room for the
	// extra copies that pass a frozen member.
	slowRenewal = time.Second
	// relocationPause is how long they pause after a slow renewal has ended, or a relocation has failed.
	relocationPause = time.Second
	// resumeInterval is how often a worker checks whether the pause has ended.
	resumeInterval = 100 * time.Millisecond
)

// relocations holds the locks that wait for a relocation.
type relocations struct {
	mu           sync.Mutex
	waiting      []*request // oldest first
	workers      int
	slowRenewals int // those in flight that have taken slowRenewal
	pausedUntil  time.Time
}

// add appends r. It reports whether the caller must start a worker.
func (q *relocations) add(r *request) (startWorker bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, r)
	if q.workers == maxRelocators {
		return false
	}
	q.workers++
	return true
}

// next removes the lock that has waited longest. If it returns nil, the worker must stop.
func (q *relocations) next() *request {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) == 0 {
		q.waiting = nil // lets go of the array
		q.workers--
		return nil
	}
	r := q.waiting[0]
	q.waiting = q.waiting[1:]
	return r
}

// watchRenewal is called when a renewal begins, and done when it has ended.
func (q *relocations) watchRenewal() (done func()) {
	overdue := time.AfterFunc(slowRenewal, func() { q.addSlowRenewals(1) })
	return func() {
		if prompt := overdue.Stop(); !prompt {
			q.pause()
			q.addSlowRenewals(-1)
		}
	}
}

func (q *relocations) addSlowRenewals(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.slowRenewals += n
}

// pause keeps relocations from starting for relocationPause.
func (q *relocations) pause() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.pausedUntil = time.Now().Add(relocationPause)
}

// paused reports whether no relocation may start now.
func (q *relocations) paused() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.slowRenewals > 0 || time.Now().Before(q.pausedUntil)
}

// relocateSoon has a granted request relocated in the background, if it needs that. After a failure, the
// next renewal asks again.
func (b *Backend) relocateSoon(r *request) {
	if !r.placed().lease.Exposed() {
		return
	}
	alreadyQueued := r.relocating.Swap(true)
	if !alreadyQueued && b.relocations.add(r) {
		b.gate.Go(b.relocateWaiting)
	}
}

// relocateWaiting is a worker.
func (b *Backend) relocateWaiting(ctx context.Context) {
	for r := b.relocations.next(); r != nil; r = b.relocations.next() {
		for b.relocations.paused() && ctx.Err() == nil {
			pace.Sleep(ctx, resumeInterval)
		}
		if ctx.Err() != nil {
			return
		}
		err := b.relocateIfHeld(ctx, r)
		r.relocating.Store(false)
		serverInTrouble := err != nil && !errors.Is(err, queue.ErrGone) && !r.givenUp.Load()
		if serverInTrouble { // a full database would refuse every other lock too
			b.relocations.pause()
		}
	}
}

// relocateIfHeld relocates r, unless its holder has left it meanwhile. A Release interrupts it.
func (b *Backend) relocateIfHeld(ctx context.Context, r *request) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := r.lock(ctx, cancel); err != nil {
		return err
	}
	defer r.unlock()
	held := r.state == stateHeld && !r.givenUp.Load() && !r.ended.Load()
	if !held || !r.lease.WithinTTL() || !r.lease.Exposed() {
		return nil
	}
	return b.relocate(ctx, r)
}
