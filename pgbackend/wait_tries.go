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
// So it tries the key meanwhile, on a shared session, where heartbeats are sent first.
const (
	// tryInterval is how long a request queues before a try. With few keys, a round ends sooner.
	tryInterval = time.Second
	// maxTries limits the tries of one kind in flight. Both kinds together leave room for first attempts.
	maxTries = 48
	// minTryTime is how long a try keeps its place, which limits their rate to about 1,000 a second.
	minTryTime = 50 * time.Millisecond
)

// errKeepWaiting means that a try has decided nothing. Unlike ErrHeld, it says nothing about the key.
var errKeepWaiting = errors.New("the wait goes on")

// keepsWaiting reports whether a request stays in the queue after a try.
func keepsWaiting(err error) bool {
	return errors.Is(err, errKeepWaiting) || errors.Is(err, locker.ErrHeld)
}

// tryPlaces has two semaphores, so that a call with a deadline does not queue behind thousands of standbys.
type tryPlaces struct{ timed, untimed chan struct{} }

func newTryPlaces() tryPlaces {
	return tryPlaces{timed: make(chan struct{}, maxTries), untimed: make(chan struct{}, maxTries)}
}

func (p tryPlaces) of(ctx context.Context) chan struct{} {
	if _, ok := ctx.Deadline(); ok {
		return p.timed
	}
	return p.untimed
}

func (p tryPlaces) taken() int { return len(p.timed) + len(p.untimed) }

// tryWhileQueued tries r's key about once a second, until queuing ends. The request keeps its place in
// the queue meanwhile, because a writer needs a session to hold off readers.
//
// If a try decides the request, it calls leave, which must end queuing. So does finish, which waits for
// the last try and returns its result, or errKeepWaiting if there was none.
func (b *Backend) tryWhileQueued(ctx, queuing context.Context, leave func(), r *request) (finish func() error) {
	pause := func() time.Duration { return pace.Between(tryInterval, tryInterval*5/4) }
	result := make(chan error, 1)
	first := time.AfterFunc(pause(), func() {
		defer leave()
		err := b.tryMeanwhile(ctx, queuing, r)
		for keepsWaiting(err) && pace.Sleep(queuing, pause()) {
			err = b.tryMeanwhile(ctx, queuing, r)
		}
		result <- err
	})
	return func() error {
		leave()
		if first.Stop() {
			return errKeepWaiting
		}
		return <-result
	}
}

// tryMeanwhile tries the key once. It returns errKeepWaiting if there is no room for a try, or after an
// outage that may pass.
func (b *Backend) tryMeanwhile(ctx, queuing context.Context, r *request) error {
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
	return errKeepWaiting
}

// tryResult tells the tries that wait behind one how it has ended.
type tryResult struct {
	done     chan struct{}
	timedOut bool // for lack of a reply; valid when done is closed
}

func newTryResult() *tryResult { return &tryResult{done: make(chan struct{})} }

// finish publishes the result of a try that was made with ctx.
func (l *tryResult) finish(ctx context.Context, err error) {
	callerLeft := errors.Is(err, ctx.Err()) // which proves nothing about the server
	l.timedOut = isSilence(err) && !callerLeft
	close(l.done)
}

// awaitLatestTry waits for the reply to the Backend's latest try, or until the pool avoids its session.
// A request cannot go on without its try's result, so tries must not pile up on a dead connection.
func (b *Backend) awaitLatestTry(queuing context.Context) (metSilence bool) {
	b.mu.Lock()
	latest := b.latestTry
	b.mu.Unlock()
	if latest == nil || isClosed(latest.done) { // an earlier result may be hours old
		return false
	}
	_ = awaitFor(queuing, latest.done, pool.StallTimeout) // the caller checks queuing
	return !isClosed(latest.done) || latest.timedOut
}

// tryWithPlace waits for a place, and tries the key. It returns errKeepWaiting if it sends nothing.
func (b *Backend) tryWithPlace(ctx, queuing context.Context, r *request) error {
	places := b.tries.of(ctx)
	select {
	case places <- struct{}{}:
		defer func() { <-places }()
	case <-queuing.Done():
		return errKeepWaiting
	}
	metSilence := b.awaitLatestTry(queuing)
	if queuing.Err() != nil || !b.hasRoomToTry() {
		return errKeepWaiting
	}
	if metSilence { // until a try or a round has a conclusive result
		b.noteCause(ctx, r, session.ErrNoReply)
	}
	began, result := time.Now(), newTryResult()
	b.mu.Lock()
	b.latestTry = result
	b.mu.Unlock()
	err := b.try(ctx, r, false)
	result.finish(ctx, err)
	if err != nil {
		b.noteCause(ctx, r, err)
		pace.Sleep(queuing, minTryTime-time.Since(began))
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

// mayOutwait reports whether a try has met an outage, which may be over when the request's turn comes.
func mayOutwait(err error) bool {
	return isDialError(err) || errors.Is(markOutage(err), locker.ErrUnavailable)
}

// hasRoomToTry keeps tries, which count as locks while in flight, from using up Options.MaxLocks.
func (b *Backend) hasRoomToTry() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	room := b.opts.MaxLocks - b.lockCount() - b.opts.Waiters
	return b.tries.taken() < room
}
