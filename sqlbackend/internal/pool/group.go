package pool

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/sqlbackend/internal/dberr"
)

// MaxGroup is the most requests in one statement. It bounds the calls that one failure affects.
const MaxGroup = 64

// SlowConnect is how long a group that has a place waits for its connection, besides Pool.pingTime. Its
// members then go alone, because the other connections may be working. While the application's pool is
// full, the group keeps waiting instead, because each member would have to wait as long.
const SlowConnect = 250 * time.Millisecond

// slowReply is how long the withdrawal of a member that has left waits for the group's reply. On a slow
// server, statements of its own would only crowd out the other calls.
const slowReply = 3 * time.Second

// A group never fails a call, because one request may be at fault for all. It returns one of these errors
// instead, and the call goes on by itself.
var (
	ErrAlone   = errors.New("no group has executed the request")
	ErrInDoubt = errors.New("a group's statement has failed, but may have executed the request, or still may")
)

// Rules says when and how one kind of statement is shared.
type Rules[Request, Reply any] struct {
	Priority Priority
	// MustWait reports whether a statement may have to wait for a connection, and should do so in a group.
	MustWait func() bool
	// Await delays a new group, which gathers members meanwhile. It may be nil.
	Await func(context.Context)
	// Limit returns how many members a group may have now. If it is nil, the limit is MaxGroup.
	Limit func() int
	// Send executes one statement for requests sorted by name. It returns the replies by name, and may
	// leave out a request that had no effect. An error matches locker.ErrRefused if the statement was not sent.
	Send func(Session, []Request) (map[string]Reply, error)
	// Undo takes back what a statement has done for the members that left after it was sent. It gets their
	// replies, and returns the names that need no withdrawal. It may be nil.
	Undo func(context.Context, []Request, map[string]Reply) map[string]struct{}
}

// Grouper lets requests with different names share a statement and its commit.
//
//	gathering ──connection──► sealed and sent ──reply or error──► done ──undo──► settled
//
// A group gathers members only while it waits for a connection, so sharing costs them no time. It
// is sent once, and takes one place in the pool.
type Grouper[Request, Reply any] struct {
	pool  *Pool
	rules Rules[Request, Reply]

	mu        sync.Mutex
	gathering *group[Request, Reply] // the group that new requests join, or nil
}

// group is the requests of one statement.
type group[Request, Reply any] struct {
	// These are guarded by Grouper.mu.
	members map[string]Request // by name
	sealed  bool               // members can no longer be added or removed
	left    []Request          // the members that have left since, and will never read their replies

	cancel context.CancelFunc // ends the wait for a connection

	done    chan struct{} // closed when replies and inDoubt are set
	replies map[string]Reply
	inDoubt bool // the statement's outcome is unknown

	settled chan struct{}       // closed when undone is set
	undone  map[string]struct{} // the result of Rules.Undo
}

// NewGrouper returns a grouper whose statements run in p.
func NewGrouper[Request, Reply any](p *Pool, rules Rules[Request, Reply]) *Grouper[Request, Reply] {
	if rules.Limit == nil {
		rules.Limit = func() int { return MaxGroup }
	}
	return &Grouper[Request, Reply]{pool: p, rules: rules}
}

// Do sends a request as part of a group, and returns its reply. The error is ErrAlone, ErrInDoubt or
// that of ctx; see leave.
func (g *Grouper[Request, Reply]) Do(ctx context.Context, name string, request Request) (none Reply, _ error) {
	if !g.rules.MustWait() || ctx.Err() != nil {
		return none, ErrAlone
	}
	joined := g.join(name, request)
	if joined == nil {
		return none, ErrAlone
	}
	select {
	case <-joined.done:
	case <-ctx.Done():
		return none, g.leave(joined, name, ctx.Err())
	}
	reply, replied := joined.replies[name]
	switch {
	case joined.inDoubt:
		return none, ErrInDoubt
	case !replied:
		return none, ErrAlone
	}
	return reply, nil
}

// Gathered returns the size of the group that requests can still join.
func (g *Grouper[Request, Reply]) Gathered() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.gathering == nil {
		return 0
	}
	return len(g.gathering.members)
}

// join adds a request to the gathering group, or to a new one. It returns nil if that group already
// has the name, or if the pool is closed.
func (g *Grouper[Request, Reply]) join(name string, request Request) *group[Request, Reply] {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.gathering == nil || len(g.gathering.members) >= g.rules.Limit() {
		g.gathering = g.start()
	}
	if g.gathering == nil {
		return nil
	}
	if _, taken := g.gathering.members[name]; taken {
		return nil
	}
	g.gathering.members[name] = request
	return g.gathering
}

// start returns an empty group that waits for a connection, or nil if the pool is closed.
func (g *Grouper[Request, Reply]) start() *group[Request, Reply] {
	ctx, cancel := context.WithCancel(g.pool.gate.Context()) // it belongs to none of the members
	next := &group[Request, Reply]{members: map[string]Request{}, cancel: cancel, done: make(chan struct{}), settled: make(chan struct{})}
	started := g.pool.gate.Go(func(lifetime context.Context) {
		g.run(ctx, next)
		g.settle(lifetime, next)
	})
	if !started {
		cancel()
		return nil
	}
	return next
}

// leave returns the error for a member whose context has ended with cause. As in Run, it matches
// locker.ErrRefused if the request will never be sent.
func (g *Grouper[Request, Reply]) leave(from *group[Request, Reply], name string, cause error) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch {
	case !from.sealed:
		delete(from.members, name)
		if len(from.members) == 0 {
			g.sealLocked(from)
			from.cancel()
		}
		return backend.Refused(cause)
	case g.rules.Undo == nil:
		return cause
	}
	from.left = append(from.left, from.members[name])
	stuckAt := time.Now().Add(slowReply)
	return &backend.Abandoned{Err: cause, Undone: func(ctx context.Context) bool { return from.awaitUndo(ctx, name, stuckAt) }}
}

// seal ends a group's gathering. Its members can then be read without g.mu.
func (g *Grouper[Request, Reply]) seal(target *group[Request, Reply]) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.sealLocked(target)
}

func (g *Grouper[Request, Reply]) sealLocked(target *group[Request, Reply]) {
	target.sealed = true
	if g.gathering == target {
		g.gathering = nil
	}
}

// run sends a group once it has a connection, and publishes the result.
func (g *Grouper[Request, Reply]) run(ctx context.Context, next *group[Request, Reply]) {
	defer close(next.done)
	defer g.seal(next) // in case there was no connection
	defer next.cancel()
	if g.rules.Await != nil {
		g.rules.Await(ctx)
	}
	if ctx.Err() != nil { // take would still return a free place
		return
	}
	place, free, err := g.pool.take(ctx, g.rules.Priority)
	if err != nil {
		return
	}
	ctx, dialed := g.pool.hidden.watchDial(ctx)
	giveUp := time.AfterFunc(SlowConnect+g.pool.pingTime(), func() {
		if !g.pool.waitsForApplication(dialed.Load()) {
			next.cancel()
		}
	})
	defer giveUp.Stop()
	replies, sent, err := tryInPlace(ctx, g.pool, place, free, func(c Session) (map[string]Reply, error) {
		giveUp.Stop()
		g.seal(next)
		if len(next.members) == 0 {
			return nil, nil
		}
		return g.rules.Send(c, sortedByName(next.members))
	})
	if err == nil { // replies can precede an error, which undoes their writes
		next.replies = replies
	}
	refused := !sent || errors.Is(err, locker.ErrRefused)
	next.inDoubt = !refused && dberr.MayHaveWritten(err) && !dberr.RefusesData(err)
}

// settle undoes the writes for the members that have left so far. Withdrawn one by one, they could not
// keep up with the groups.
func (g *Grouper[Request, Reply]) settle(ctx context.Context, done *group[Request, Reply]) {
	defer close(done.settled)
	g.mu.Lock()
	left := done.left
	g.mu.Unlock()
	if len(left) > 0 {
		done.undone = g.rules.Undo(ctx, left, done.replies)
	}
}

// awaitUndo reports whether a member that has left needs no withdrawal. It gives up if the statement has
// had no reply by stuckAt, because it must then be barred.
func (g *group[Request, Reply]) awaitUndo(ctx context.Context, name string, stuckAt time.Time) bool {
	sending, cancel := context.WithDeadline(ctx, stuckAt)
	defer cancel()
	if !awaitClosed(sending, g.done) || !awaitClosed(ctx, g.settled) {
		return false
	}
	_, undone := g.undone[name]
	return undone
}

// awaitClosed reports whether c is closed before ctx is done, or was already.
func awaitClosed(ctx context.Context, c <-chan struct{}) bool {
	select {
	case <-c:
	case <-ctx.Done():
	}
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// sortedByName returns the requests in an order that is the same in every process, so that no two
// statements can wait for each other.
func sortedByName[Request any](members map[string]Request) []Request {
	requests := make([]Request, 0, len(members))
	for _, name := range slices.Sorted(maps.Keys(members)) {
		requests = append(requests, members[name])
	}
	return requests
}
