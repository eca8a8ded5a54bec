package pgbackend

import (
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
)

// state is where a grant stands.
type state uint8

const (
	asking  state = iota // a session is being asked for it
	queued               // it waits for others
	held                 // it was granted
	freeing              // its release was sent
	orphan               // its session has ended, and may hold it
	over                 // nothing of it is at the server
)

// grant is one request from its Acquire to its end. Its fields belong to Backend.mu. There may be many: it is kept small.
type grant struct {
	req    locker.Request
	space  keyspace
	holder *holder // since it was asked

	state     state
	sawHeld   bool  // by another, when it was asked for
	abandoned bool  // nobody wants it any more
	withdrawn bool  // a Release without a token has undone it
	refused   bool  // it has failed, and is over soon
	expired   bool  // freed because its time was over
	tried     bool  // a Release was sent
	freed     bool  // the server has freed it, also if its answer was not complete
	leaving   bool  // its release is on its way
	lost      bool  // when it was over, it had been lost before
	unsure    bool  // nobody can tell whether it was lost or released
	brief     bool  // its session ends after gateIdle still, and not after its TTL
	passes    uint8 // how often the lock was passed on to come here

	asked    chan struct{} // closed when the session has answered; nil if nobody wants to know
	behind   chan struct{} // closed when the waiter that let it in keeps the gate no more; nil if it came without
	answered chan struct{} // closed, and nil, when Acquire's outcome is known
	err      error         // that outcome

	token uint64
	start clock.Reading // before the last message was sent that started the server's timer again
	turn  time.Duration // when the first of those passed it on had been granted it, by the boot clock

	settled chan struct{} // closed when it is over; nil if nobody wants to know
}

// entry is what this process knows of a key.
type entry struct {
	key    string
	owner  *grant   // that holds it on a session of ours, or asks for it
	queue  []*grant // that wait for it, in the order in which they came
	server *waiter  // that waits for it at the server
	listed bool     // for the next waiter that has time

	leaving uint16 // releases that are on their way
	offers  uint8  // how many more releases may wait for the next request in vain
	offered bool   // its owner's release waits for one: no waiter need be found
}

func (b *Backend) entry(g *grant) *entry {
	e := b.keys[g.req.Key]
	if e == nil {
		e = &entry{key: g.req.Key}
		b.keys[g.req.Key] = e
	}
	return e
}

// tidy forgets a key of which nothing is to be known.
func (b *Backend) tidy(e *entry) {
	if e.owner == nil && len(e.queue) == 0 && e.server == nil && !e.listed && e.leaving == 0 && b.keys[e.key] == e {
		delete(b.keys, e.key)
	}
}

// timer is what the grant asks of its session.
func (g *grant) timer() timer {
	return timer{time.Duration(millis(max(g.req.TTL, minTTL))) * time.Millisecond, g.req.NoExtend}
}

// disown gives up a grant's place as the owner of its key.
func (b *Backend) disown(g *grant) {
	if e := b.keys[g.req.Key]; e != nil && e.owner == g {
		e.owner = nil
		b.list(e) // others may have begun to wait behind it
		b.tidy(e)
	}
}

// landed notes that a release is on its way no more.
func (b *Backend) landed(g *grant) {
	if g.leaving {
		e := b.keys[g.req.Key]
		e.leaving--
		g.leaving = false
		b.tidy(e)
	}
}

// settle ends a grant of which nothing is left at the server.
func (b *Backend) settle(g *grant, lost bool) {
	if g.state == over {
		return
	}
	g.state, g.lost = over, lost
	b.disown(g)
	b.landed(g)
	if b.requests[g.req.ID] == g {
		delete(b.requests, g.req.ID)
	}
	if h := g.holder; h != nil {
		if delete(h.grants, g); len(h.grants) == 0 {
			h.empty = time.Now()
		}
	}
	if g.settled != nil {
		close(g.settled)
	}
}

// end is closed when nothing of a grant is left at the server.
func (g *grant) end() <-chan struct{} {
	if g.settled == nil {
		g.settled = make(chan struct{})
		if g.state == over {
			close(g.settled)
		}
	}
	return g.settled
}

// timeIsOver tells whether the lease's own TTL has passed.
func (b *Backend) timeIsOver(g *grant) bool {
	return g.left(b.clock.Now()) <= 0
}

func (g *grant) left(now clock.Reading) time.Duration {
	return g.timer().ttl - now.Since(g.start.Mono, g.start)
}
