package pgbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/pool"
)

// With many keys to wait for, a request can queue for a waiter's session long after its key is free.
// So it looks meanwhile: it tries the key on a shared session, where heartbeats are sent first.
const (
	// lookInterval is how long a request queues before a look. With few keys, a round ends sooner.
	lookInterval = time.Second
	// maxLooks limits the looks of one kind in flight. Both kinds together leave room for first attempts.
	maxLooks = 48
	// minLookTime is how long a look keeps its place, which limits their rate to about 1,000 a second.
	minLookTime = 50 * time.Millisecond
)

// lookPlaces has two semaphores, so that a call with a deadline does not queue behind thousands of standbys.
type lookPlaces struct{ timed, untimed chan struct{} }

func newLookPlaces() lookPlaces {
	return lookPlaces{timed: make(chan struct{}, maxLooks), untimed: make(chan struct{}, maxLooks)}
}

func (p lookPlaces) of(ctx context.Context) chan struct{} {
	if _, ok := ctx.Deadline(); ok {
		return p.timed
	}
	return p.untimed
}

func (p lookPlaces) taken() int { return len(p.timed) + len(p.untimed) }

// errLookIsDue comes with a place, which look frees.
var errLookIsDue = errors.New("a look is due")

// reserveWaiter is pool.ReserveWaiter, but leaves the queue with errLookIsDue once a look is due and has a place.
func (b *Backend) reserveWaiter(ctx context.Context, r *request) (_ *pool.Reservation, queued int, _ error) {
	places := b.looks.of(ctx)
	queuing, leave := context.WithCancel(ctx)
	placed := make(chan bool, 1)
	timer := time.AfterFunc(pace.Between(lookInterval, lookInterval*5/4), func() {
		select {
		case places <- struct{}{}:
			placed <- true
			leave()
		case <-queuing.Done():
			placed <- false
		}
	})
	reservation, queued, err := b.pool.ReserveWaiter(queuing, r.need())
	leave()
	hasPlace := !timer.Stop() && <-placed
	if hasPlace && errors.Is(err, context.Canceled) {
		return nil, 0, errLookIsDue
	}
	if hasPlace {
		<-places
	}
	return reservation, queued, err
}

// look tries the key after errLookIsDue. A lack of connections or of room does not end the wait.
func (b *Backend) look(ctx context.Context, r *request) error {
	defer func() { <-b.looks.of(ctx) }()
	if !b.hasRoomToLook() {
		return r.held()
	}
	began := time.Now()
	err := b.try(ctx, r, false)
	if _, dialed := errors.AsType[pool.DialError](err); dialed && pgerr.Code(err) != "" { // the login was refused
		err = r.held()
	}
	if errors.Is(err, locker.ErrHeld) {
		pace.Sleep(ctx, minLookTime-time.Since(began))
	}
	return err
}

// hasRoomToLook keeps looks, which count as locks while in flight, from using up Options.MaxLocks.
func (b *Backend) hasRoomToLook() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	room := b.opts.MaxLocks - b.lockCount() - b.opts.Waiters
	return b.looks.taken() < room
}
