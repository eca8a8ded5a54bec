package rpc

import (
	"context"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"

	"github.com/locker/locker/internal/pace"
)

const (
	// hedgeDelay is how long a member may stay silent before the request also goes to the next one.
	hedgeDelay = 300 * time.Millisecond
	// overdueAfter is when a copy without a reply is reported to the Dialer. The report must precede
	// a hedge, whose reply would cancel that copy.
	overdueAfter = hedgeDelay / 2
	// maxCopies limits the copies of one request. All requests share one round-robin balancer, so
	// several copies may reach the same member.
	maxCopies = 10
	// hedgeBudget limits the extra copies that a lane sends between two prompt replies. Prompt
	// replies continue while one member is frozen, but not while the cluster is stalled or busy.
	hedgeBudget = 16
	// coolDown is how long a request keeps its place after a transient error. It bounds the rate of
	// requests to a server that fails them at once.
	coolDown = 100 * time.Millisecond
)

// Lane bounds the requests of one kind that are in flight. Others wait in order of arrival. A request
// takes one place, unless its [Batcher] has a Weight.
type Lane struct {
	conn   *Conn
	width  int64
	places *semaphore.Weighted
	hedges chan struct{} // one element per extra copy since the last prompt reply
}

func (c *Conn) newLane(width int64) *Lane {
	return &Lane{conn: c, width: width, places: semaphore.NewWeighted(width), hedges: make(chan struct{}, hedgeBudget)}
}

// Drain waits until no request has a place or ctx ends. It is for a lane that gets no more requests.
func (l *Lane) Drain(ctx context.Context) { _ = l.places.Acquire(ctx, l.width) }

// An Attempt sends one copy of a request. It may run concurrently with itself, and after the call
// that started it has returned.
type Attempt[T any] func(context.Context) (T, error)

// Result is the outcome of a request.
type Result[T any] struct {
	Reply T
	Err   error
	// Copies counts the copies that the server has applied or may still apply.
	Copies int
}

// Send waits for a place in the lane and sends a request. If there are several endpoints, it sends
// extra copies while no member replies, because gRPC keeps using a frozen member.
//
// Send returns when ctx ends, but does not cancel the request. The server would still work on it,
// so it keeps its place until it is answered or [Timeout] has passed.
func Send[T any](ctx context.Context, l *Lane, attempt Attempt[T]) Result[T] {
	return send(ctx, l, 1, func() (Attempt[T], int) { return attempt, 1 })
}

// send is Send for a request that is prepared only once it has its places. Prepare returns how many it
// needs. Any others are freed, and none is added.
func send[T any](ctx context.Context, l *Lane, places int, prepare func() (Attempt[T], int)) Result[T] {
	start := time.Now()
	f := l.admit(ctx, int64(places))
	if f == nil {
		return Result[T]{Err: l.conn.unanswered(ctx, start)}
	}
	defer f.release()
	attempt, needed := prepare()
	f.keepPlaces(int64(needed))
	results := make(chan Result[T], maxCopies)
	var sent, returned, refused int // copies
	sendCopy := func() {
		sent++
		f.start(sent > 1, func(ctx context.Context) error {
			reply, err := attempt(ctx)
			if err != nil && ended(ctx) {
				err = l.conn.unanswered(ctx, start)
			}
			err = Classify(rpctypes.Error(err))
			results <- Result[T]{Reply: reply, Err: err}
			return err
		})
	}
	sendCopy()

	timer := time.NewTimer(hedgeDelay)
	defer timer.Stop()
	var budget chan<- struct{} // not nil while another copy is due
	for {
		select {
		case r := <-results:
			returned++
			if rejected(r.Err) {
				refused++
			}
			if returned == sent || !transient(r.Err) {
				r.Copies = sent - refused
				return r
			}
		case <-timer.C:
			if sent < maxCopies && f.worthHedge() {
				budget = l.hedges
			}
		case budget <- struct{}{}:
			budget = nil
			if ctx.Err() == nil {
				sendCopy()
				timer.Reset(hedgeDelay)
			}
		case <-ctx.Done():
			return Result[T]{Err: l.conn.unanswered(ctx, start), Copies: sent - refused}
		}
	}
}

// flight is a request that has a place.
type flight struct {
	lane       *Lane
	places     int64
	ctx        context.Context
	cancel     context.CancelFunc
	finish     func()
	users      atomic.Int32 // the caller and the running copies
	responding atomic.Bool
}

// admit waits for places, a connection and a token. It returns nil if ctx ends first.
func (l *Lane) admit(ctx context.Context, places int64) *flight {
	if l.places.Acquire(ctx, places) != nil {
		return nil
	}
	c := l.conn
	if !c.awaitReady(ctx) {
		l.places.Release(places)
		return nil
	}
	detached, leave, err := c.gate.Enter(context.WithoutCancel(ctx))
	if err != nil {
		l.places.Release(places)
		return nil
	}
	f := &flight{lane: l, places: places}
	f.ctx, f.cancel = pace.WithTimeout(detached, Timeout)
	f.finish = func() {
		f.cancel()
		f.keepPlaces(0)
		c.spared.CompareAndSwap(f, nil)
		leave()
	}
	f.users.Store(1)
	return f
}

// keepPlaces frees all but n of the flight's places.
func (f *flight) keepPlaces(n int64) {
	if n < f.places {
		f.lane.places.Release(f.places - n)
		f.places = n
	}
}

// worthHedge reports whether no member is replying, and another one could.
func (f *flight) worthHedge() bool {
	return !f.responding.Load() && len(f.lane.conn.client.Endpoints()) > 1
}

// release ends one user's part in the flight. The last one frees the place.
func (f *flight) release() {
	users := f.users.Add(-1)
	if users == 0 {
		f.finish()
	}
}

// start runs one copy of the request. The first definite result cancels the other copies; but see spare.
func (f *flight) start(hedge bool, run func(context.Context) error) {
	f.users.Add(1)
	go func() {
		defer f.release()
		if hedge {
			f.lane.conn.Token.Await(f.ctx) // if the flight ends first, run fails at once
		}
		c := &Copy{Hedge: hedge, flight: f, sent: time.Now()}
		overdue := time.AfterFunc(overdueAfter, func() { f.lane.conn.dialer.Load().overdue(c.sent, f.lane.conn.probe) })
		err := run(context.WithValue(f.ctx, copyKey{}, c))
		overdue.Stop()
		if answered(err) {
			c.Responding()
		}
		switch {
		case transient(err):
			pace.Sleep(f.ctx, coolDown)
		case hedge && f.spare(): // the other copies run on
		default:
			f.cancel()
		}
	}()
}

// spare reports whether the copies that a hedge has overtaken may run on, and if so frees their places.
//
// A copy can be slow because its member has restarted and refused the token, so that the client library is
// logging in. The other members still accept that token. If each such login were canceled, the token would
// never be replaced, and the server would check ever more passwords. One login is enough, so a Conn spares
// one flight at a time.
//
// After the login, the library sends the copy again. [Result.Copies] has counted it as one that may still
// be applied, like any copy that is canceled.
func (f *flight) spare() bool {
	c := f.lane.conn
	if c.Token.EachLogsIn() && c.spared.CompareAndSwap(nil, f) {
		f.keepPlaces(0)
	}
	return c.spared.Load() == f // also for a second hedge
}

// answered reports whether a copy's result shows a member that works: a reply, or a final refusal.
func answered(err error) bool {
	if err == nil {
		return true
	}
	return rejected(err) && !transient(err)
}

// Copy is one copy of a request.
type Copy struct {
	Hedge bool // an earlier copy is overdue

	flight *flight
	sent   time.Time
}

type copyKey struct{}

// CopyOf returns the copy that an [Attempt] is sending, given its context.
func CopyOf(ctx context.Context) *Copy { return ctx.Value(copyKey{}).(*Copy) }

// Responding records that the member is replying. An Attempt calls it if its reply comes in parts.
func (c *Copy) Responding() {
	l := c.flight.lane
	c.flight.responding.Store(true)
	prompt := time.Since(c.sent) < hedgeDelay
	if prompt { // it restores the lane's budget of hedges
		for range len(l.hedges) {
			select {
			case <-l.hedges:
			default:
			}
		}
	}
}
