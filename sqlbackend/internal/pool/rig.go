package pool

import (
	"context"
	"database/sql"
	"time"
)

// Rig lets the tests of other packages look into a pool, and hold up its statements.
type Rig struct{ pool *Pool }

// Rig is for tests only.
func (p *Pool) Rig() Rig { return Rig{p} }

// DB returns the *sql.DB on which statements run.
func (r Rig) DB() *sql.DB { return r.pool.db }

// DropIdle makes the next statement on an owned *sql.DB open a connection.
func (r Rig) DropIdle() { r.pool.dropIdle() }

// SetReplyTime pretends that the latest statement took so long.
func (r Rig) SetReplyTime(took time.Duration) { r.pool.noteReplyTime(took) }

// Places returns the number of places.
func (r Rig) Places() int { return r.pool.places.size }

// TakePlace leaves statements one place less until free is called.
func (r Rig) TakePlace() (free func()) {
	_, free, _ = r.pool.take(context.Background(), Renewing) // the context never ends
	return free
}

// BeginLogin pretends that a login is under way until end is called.
func (r Rig) BeginLogin() (end func()) { return r.pool.beginConnecting(0) }

// Waiting returns the number of statements that wait for a place.
func (r Rig) Waiting() (n int) {
	places := r.pool.places
	places.mu.Lock()
	defer places.mu.Unlock()
	for p := range places.waiting {
		n += places.waiting[p].Len()
	}
	return n
}

// Rig is for tests only, which may change the rules while no request is running.
func (g *Grouper[Request, Reply]) Rig() *Rules[Request, Reply] { return &g.rules }
