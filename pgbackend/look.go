package pgbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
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

// lookWhileQueued looks for r about once a second, until queuing ends. The request keeps its place in the
// queue meanwhile, because a writer needs a session to hold off readers.
//
// If a look has another result than ErrHeld, it calls leave, which must end queuing. So does finish, which
// waits for the last look and returns its result, or ErrHeld if there was none.
func (b *Backend) lookWhileQueued(ctx, queuing context.Context, leave func(), r *request) (finish func() error) {
	pause := func() time.Duration { return pace.Between(lookInterval, lookInterval*5/4) }
	result := make(chan error, 1)
	first := time.AfterFunc(pause(), func() {
		defer leave()
		err := b.look(ctx, queuing, r)
		for errors.Is(err, locker.ErrHeld) && pace.Sleep(queuing, pause()) {
			err = b.look(ctx, queuing, r)
		}
		result <- err
	})
	return func() error {
		leave()
		if first.Stop() {
			return locker.ErrHeld
		}
		return <-result
	}
}

// look tries the key once it has a place, unless queuing ends first. It returns ErrHeld if the wait
// must go on: the key is held, there is no room for a look, or an outage may pass.
func (b *Backend) look(ctx, queuing context.Context, r *request) error {
	places := b.looks.of(ctx)
	select {
	case places <- struct{}{}:
		defer func() { <-places }()
	case <-queuing.Done():
		return locker.ErrHeld
	}
	if !b.hasRoomToLook() {
		return locker.ErrHeld
	}
	began := time.Now()
	err := b.try(ctx, r, false)
	if mayOutwait(ctx, err) && r.awaitUndo(ctx) { // until it is undone, the attempt may hold the key
		err = locker.ErrHeld
	}
	if errors.Is(err, locker.ErrHeld) {
		pace.Sleep(queuing, minLookTime-time.Since(began))
	}
	return err
}

// mayOutwait reports whether a look has met an outage, which may be over when the request's turn comes.
// But a wait with a deadline must learn of a silent server now. Its last look would get no reply, and it
// would end with ErrHeld.
func mayOutwait(ctx context.Context, err error) bool {
	if _, timed := ctx.Deadline(); timed && isSilence(err) {
		return false
	}
	_, noSession := errors.AsType[pool.DialError](err)
	return noSession || errors.Is(markOutage(err), locker.ErrUnavailable)
}

// hasRoomToLook keeps looks, which count as locks while in flight, from using up Options.MaxLocks.
func (b *Backend) hasRoomToLook() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	room := b.opts.MaxLocks - b.lockCount() - b.opts.Waiters
	return b.looks.taken() < room
}
