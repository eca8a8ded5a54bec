package pgbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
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

// look returns ErrHeld if the wait must go on: the key is held, there is no room for a look, or an
// outage may pass.
func (b *Backend) look(ctx, queuing context.Context, r *request) error {
	err := b.tryWithPlace(ctx, queuing, r)
	if !mayOutwait(err) {
		return err
	}
	// Until it is undone, the attempt may hold the key. The limit on that starts with the request's turn.
	if r.grant != nil {
		_ = await(queuing, r.grant.ended) // awaitUndo checks it
	}
	if !r.awaitUndo(ctx) {
		return err
	}
	return locker.ErrHeld
}

// tryWithPlace tries the key once the look has a place. It returns ErrHeld if it makes no attempt.
func (b *Backend) tryWithPlace(ctx, queuing context.Context, r *request) error {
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
	if err != nil {
		b.noteLook(ctx, r, err)
		pace.Sleep(queuing, minLookTime-time.Since(began))
	}
	return err
}

// noteLook keeps what a look has learned about the server, to explain a wait that runs out. A session
// that has ended proves nothing, because a new one may work.
func (b *Backend) noteLook(ctx context.Context, r *request, err error) {
	conclusive := errors.Is(err, locker.ErrHeld) || isSilence(err) || isDialError(err)
	if !conclusive || ctx.Err() != nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	r.err = err
}

// mayOutwait reports whether a look has met an outage, which may be over when the request's turn comes.
func mayOutwait(err error) bool {
	return isDialError(err) || errors.Is(markOutage(err), locker.ErrUnavailable)
}

// hasRoomToLook keeps looks, which count as locks while in flight, from using up Options.MaxLocks.
func (b *Backend) hasRoomToLook() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	room := b.opts.MaxLocks - b.lockCount() - b.opts.Waiters
	return b.looks.taken() < room
}
