package pgbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/pgerr"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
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

// look tries the key once. It returns ErrHeld if the wait must go on: the key is held, there is no room
// for a look, or an outage may pass.
func (b *Backend) look(ctx, queuing context.Context, r *request) error {
	err := b.tryWithPlace(ctx, queuing, r)
	if !mayOutwait(err) {
		return err
	}
	// Until it is undone, the attempt may hold the key. The limit of awaitUndo starts only when the
	// request leaves the queue.
	if r.grant != nil {
		_ = await(queuing, r.grant.ended) // awaitUndo checks it
	}
	if !r.awaitUndo(ctx) {
		return err
	}
	return locker.ErrHeld
}

// lookResult tells the looks that wait behind one how it has ended.
type lookResult struct {
	done     chan struct{}
	timedOut bool // for lack of a reply; valid when done is closed
}

func newLookResult() *lookResult { return &lookResult{done: make(chan struct{})} }

// finish publishes the result of a look that was made with ctx.
func (l *lookResult) finish(ctx context.Context, err error) {
	callerLeft := errors.Is(err, ctx.Err()) // which proves nothing about the server
	l.timedOut = isSilence(err) && !callerLeft
	close(l.done)
}

// awaitLatestLook waits for the reply to the Backend's latest look, or until the pool avoids its session.
// A request cannot go on without its look's result, so looks must not pile up on a dead connection.
func (b *Backend) awaitLatestLook(queuing context.Context) (metSilence bool) {
	b.mu.Lock()
	latest := b.latestLook
	b.mu.Unlock()
	if latest == nil || isClosed(latest.done) { // an earlier result may be hours old
		return false
	}
	_ = awaitFor(queuing, latest.done, pool.StallTimeout) // the caller checks queuing
	return !isClosed(latest.done) || latest.timedOut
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
	metSilence := b.awaitLatestLook(queuing)
	if queuing.Err() != nil || !b.hasRoomToLook() {
		return locker.ErrHeld
	}
	if metSilence { // until a look or a round has a conclusive result
		b.noteCause(ctx, r, session.ErrNoReply)
	}
	began, result := time.Now(), newLookResult()
	b.mu.Lock()
	b.latestLook = result
	b.mu.Unlock()
	err := b.try(ctx, r, false)
	result.finish(ctx, err)
	if err != nil {
		b.noteCause(ctx, r, err)
		pace.Sleep(queuing, minLookTime-time.Since(began))
	}
	return err
}

// noteCause keeps what a request has learned about the server, to explain a wait that runs out. A session
// that has ended proves nothing, because a new one may work. A full server still serves the open ones.
func (b *Backend) noteCause(ctx context.Context, r *request, err error) {
	unreachable := isDialError(err) && pgerr.Code(err) != wire.TooManyConnections
	conclusive := errors.Is(err, locker.ErrHeld) || isSilence(err) || unreachable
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
