package locker

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// awaitPermit is like attempt for any one of the key's slots. It tries the slots that the semaphore
// offers it. While it is first in line, it also waits at the server for one slot, so that clients
// that keep retaking their permits cannot starve it.
func (c *Client) awaitPermit(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	sem, w := c.joinSemaphore(key, s.permits)
	defer sem.leave(w)
	try := *s
	try.noWait = true
	queued := slotRequest{slot: noSlot}
	defer func() { queued.abandon() }()
	var start time.Time // of the latest request
	end := func(l *Lock, err error) (*Lock, error) {
		switch {
		case err == nil:
		case wait.Err() != nil:
			err = sem.explain(err)
		case errors.Is(err, ErrUnavailable) && time.Since(start) > pace.Silence:
			sem.disperse()
		}
		return l, err
	}
	deadline, needsLastLook := wait.Deadline()
	for wait.Err() == nil {
		offer, target := sem.next(ctx, w, queued.slot)
		if offer == noSlot && target != queued.slot {
			queued.abandon()
			queued, start = c.requestSlot(ctx, wait, key, target, s), time.Now()
		}
		select {
		case r := <-queued.result: // takes precedence over an offer
			return end(r.lock, r.err)
		default:
		}
		if offer != noSlot {
			start = time.Now()
			if l, err := c.attempt(ctx, wait, key, offer, &try); !errors.Is(err, ErrHeld) {
				return end(l, err)
			}
			sem.missed(w, time.Since(start))
			continue
		}
		var lastLook <-chan time.Time
		if needsLastLook {
			lastLook = time.NewTimer(sem.untilLastLook(deadline)).C
		}
		select {
		case r := <-queued.result:
			return end(r.lock, r.err)
		case <-lastLook:
			needsLastLook = false
			sem.lookNow()
		case <-w.wake:
		case <-wait.Done():
		}
	}
	return end(nil, wait.Err())
}

// slotRequest is a wait at the server that runs in the background.
type slotRequest struct {
	slot   int
	result chan slotResult // nil for noSlot
	cancel context.CancelFunc
}

type slotResult struct {
	lock *Lock
	err  error
}

func (c *Client) requestSlot(ctx, wait context.Context, key string, slot int, s *settings) slotRequest {
	if slot == noSlot {
		return slotRequest{slot: noSlot}
	}
	wait, cancel := context.WithCancel(wait)
	result := make(chan slotResult)
	c.work.Go(func() {
		l, err := c.attempt(ctx, wait, key, slot, s)
		select {
		case result <- slotResult{l, err}:
		case <-wait.Done():
			if err == nil {
				l.discard(ctx)
			}
		}
	})
	return slotRequest{slot, result, cancel}
}

// abandon withdraws the request, or releases a lock that nobody has received.
func (r slotRequest) abandon() {
	if r.cancel != nil {
		r.cancel()
	}
}

const noSlot = -1

// semaphores holds the semaphores for which a Client's callers are waiting.
type semaphores struct {
	mu  sync.Mutex // also guards every semaphore and permitWaiter
	all map[semaphoreID]*semaphore
}

type semaphoreID struct {
	key     string
	permits int
}

// semaphore is the local queue for a key's permits. It offers each slot that may be free to one
// waiter, in FIFO order. It learns of such slots from local releases and by polling.
type semaphore struct {
	semaphoreID
	client *Client
	mu     *sync.Mutex

	waiters list.List // of *permitWaiter
	free    []int     // slots to offer, from the end; at first all, as a guess
	heldAt  time.Time // when a slot was last found held

	// unconfirmed holds slots that only a doubtful Inspector says are held. The first waiter tries
	// them all. If they were offered to several waiters, a later one could get the only free slot.
	unconfirmed []int

	dispersedAt time.Time

	stopPolling context.CancelFunc // nil until a waiter has run out of offers
	demand      chan struct{}      // a waiter may have no offer
	pollNow     chan struct{}      // a wait is about to end
	lookedAt    time.Time          // when the latest poll began that is sure to find a free slot
	roundTrip   time.Duration      // how long the latest inspection or failed attempt took
	tokens      []uint64           // of each slot at its last poll; nil before the first has finished

	// The first waiter queues at the server for the target. If that slot keeps its holder while
	// another changes hands patience times, the other becomes the target. A move costs the place
	// in the server's queue, so each one doubles patience.
	target   int
	handoffs []int // of each slot since the target's last
	patience int
}

type permitWaiter struct {
	element *list.Element
	offer   int           // the slot to try, or noSlot
	wake    chan struct{} // the result of next may have changed
}

func (w *permitWaiter) signal() { notify(w.wake) }

func notify(wake chan<- struct{}) {
	select {
	case wake <- struct{}{}:
	default:
	}
}

// joinSemaphore adds a waiter, which must call leave.
func (c *Client) joinSemaphore(key string, permits int) (*semaphore, *permitWaiter) {
	c.semaphores.mu.Lock()
	defer c.semaphores.mu.Unlock()
	id := semaphoreID{key, permits}
	sem := c.semaphores.all[id]
	if sem == nil {
		sem = &semaphore{
			semaphoreID: id, client: c, mu: &c.semaphores.mu, target: noSlot,
			free: c.otherSlots(key, permits), demand: make(chan struct{}, 1), pollNow: make(chan struct{}, 1),
		}
		slices.Reverse(sem.free)
		c.semaphores.all[id] = sem
	}
	w := &permitWaiter{offer: noSlot, wake: make(chan struct{}, 1)}
	w.element = sem.waiters.PushBack(w)
	sem.offer()
	return sem, w
}

func (sem *semaphore) leave(w *permitWaiter) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	sem.waiters.Remove(w.element)
	if sem.waiters.Len() == 0 {
		delete(sem.client.semaphores.all, sem.semaphoreID)
		if sem.stopPolling != nil {
			sem.stopPolling()
		}
		return
	}
	if w.offer != noSlot {
		sem.offer(w.offer)
	}
	sem.wakeFirst()
}

// released offers the slot of a lock that the server no longer has.
func (s *semaphores) released(l *Lock) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if sem := s.all[semaphoreID{l.key, l.settings.permits}]; sem != nil {
		sem.offer(l.slot)
	}
}

// waitersFor returns how many callers wait in this Client for a permit that key's slot would give them.
func (s *semaphores) waitersFor(key string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.all) == 0 {
		return 0
	}
	name, slot := splitSlotKey(key)
	for permits := slot + 1; permits <= MaxPermits; permits++ {
		sem := s.all[semaphoreID{name, permits}]
		if sem == nil {
			continue
		}
		n += sem.waiters.Len()
		if sem.target == slot {
			n-- // the first waiter has a request for this slot, and is counted with it
		}
	}
	return n
}

// offer adds slots to the free ones, and hands those out. The caller holds sem.mu.
func (sem *semaphore) offer(slots ...int) {
	for _, slot := range slots {
		if !slices.Contains(sem.free, slot) {
			sem.free = append(sem.free, slot)
		}
	}
	for e := sem.waiters.Front(); e != nil && len(sem.free) > 0; {
		w := e.Value.(*permitWaiter)
		if w.offer != noSlot {
			e = e.Next()
			continue
		}
		slot := sem.free[len(sem.free)-1]
		sem.free = sem.free[:len(sem.free)-1]
		if !sem.client.queue.inUse(slotKey(sem.key, slot)) {
			w.offer = slot
			w.signal()
		}
	}
}

func (sem *semaphore) wakeFirst() {
	if first := sem.waiters.Front(); first != nil {
		first.Value.(*permitWaiter).signal()
	}
}

// next returns the slot that w should try, or else the slot that it should wait for. Both may be
// noSlot. Requested is the slot for which w has a request outstanding, or noSlot.
func (sem *semaphore) next(ctx context.Context, w *permitWaiter, requested int) (offer, target int) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	first := w.element == sem.waiters.Front()
	if w.offer == noSlot && first {
		w.offer = sem.nextUnconfirmed()
	}
	if w.offer == noSlot {
		notify(sem.demand)
	}
	if w.offer != noSlot || !first {
		return w.offer, noSlot
	}
	if sem.stopPolling == nil {
		ctx, sem.stopPolling = context.WithCancel(context.WithoutCancel(ctx))
		sem.client.work.Go(func() { sem.poll(ctx) })
	}
	if requested != noSlot && requested == sem.target {
		return noSlot, requested // a holder in this Client may be the grant of that request
	}
	if sem.tokens != nil && (sem.target == noSlot || sem.ownHolder(sem.target) != nil) {
		sem.target, sem.handoffs, sem.patience = noSlot, make([]int, sem.permits), 2
		if others := sem.client.otherSlots(sem.key, sem.permits); len(others) > 0 {
			sem.target = others[0]
		}
	}
	return noSlot, sem.target
}

// nextUnconfirmed removes and returns a slot to confirm, or noSlot. The caller holds sem.mu.
func (sem *semaphore) nextUnconfirmed() int {
	for len(sem.unconfirmed) > 0 {
		slot := sem.unconfirmed[0]
		sem.unconfirmed = sem.unconfirmed[1:]
		if !sem.client.queue.inUse(slotKey(sem.key, slot)) {
			return slot
		}
	}
	return noSlot
}

// ownHolder returns the lock of this Client that holds a slot and is renewed, or nil.
func (sem *semaphore) ownHolder(slot int) *Lock {
	return sem.client.queue.holderOf(slotKey(sem.key, slot), (*Lock).isRenewed)
}

// missed records that the slot offered to w was held, and how long it took to find out.
func (sem *semaphore) missed(w *permitWaiter, took time.Duration) {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	w.offer, sem.heldAt, sem.roundTrip = noSlot, time.Now(), took
	if sem.stopPolling == nil {
		sem.free = nil // a poll is quicker than more guesses
	}
	sem.offer()
}

// disperse gives every waiter a slot to try. It is used when the server hangs, so that they time out
// in parallel instead of one after another.
func (sem *semaphore) disperse() {
	sem.mu.Lock()
	defer sem.mu.Unlock()
	if time.Since(sem.dispersedAt) < pace.Silence {
		return
	}
	sem.dispersedAt = time.Now()
	for e := sem.waiters.Front(); e != nil; e = e.Next() {
		if w := e.Value.(*permitWaiter); w.offer == noSlot {
			w.offer = rand.IntN(sem.permits)
			w.signal()
		}
	}
}

// explain adds the reason for the wait to the error of a wait that has ended.
func (sem *semaphore) explain(err error) error {
	if errors.Is(err, context.DeadlineExceeded) {
		err = sem.client.outage.explain(err)
	}
	sem.mu.Lock()
	defer sem.mu.Unlock()
	switch {
	case errors.Is(err, ErrUnavailable), errors.Is(err, ErrHeld), sem.heldAt.IsZero():
		return err
	case errors.Is(err, context.DeadlineExceeded) && time.Since(sem.heldAt) > sem.pollInterval()+2*pace.Silence:
		return unavailable(err)
	}
	return fmt.Errorf("%w: %w", err, &HeldError{Key: sem.key})
}
