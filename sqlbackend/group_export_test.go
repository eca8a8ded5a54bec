package sqlbackend

import (
	"context"
	"sync/atomic"
)

// MaxGroup is the most keys in one statement.
const MaxGroup = maxGroup

// GroupCounts counts the requests that have shared a statement with another.
type GroupCounts struct{ Grants, Releases atomic.Int64 }

// CountGroups must be called before the Backend is used.
func (b *Backend) CountGroups(counts *GroupCounts) {
	b.store.grantGroups.count(&counts.Grants)
	b.store.releaseGroups.count(&counts.Releases)
}

func (g *grouper[Request, Reply]) count(shared *atomic.Int64) {
	send := g.send
	g.send = func(c session, requests []Request) (map[string]Reply, error) {
		if len(requests) > 1 {
			shared.Add(int64(len(requests)))
		}
		return send(c, requests)
	}
}

// ActBusy makes every grant and release join a group, as if the pool were always busy. It must be
// called before the Backend is used.
func (b *Backend) ActBusy() {
	always := func() bool { return true }
	b.store.grantGroups.mustWait = always
	b.store.releaseGroups.mustWait = always
}

// TakePlaces makes statements wait until free is called.
func (b *Backend) TakePlaces() (free func()) {
	pool := b.store.pool
	taken := make([]int, placeCount(pool.db, pool.owned))
	for i := range taken {
		taken[i], _ = pool.places.take(context.Background(), renewing) // the context never ends
	}
	return func() {
		for _, place := range taken {
			pool.places.put(place)
		}
	}
}

// TakePlace leaves statements one place less until free is called.
func (b *Backend) TakePlace() (free func()) {
	_, free, _ = b.store.pool.take(context.Background(), renewing) // the context never ends
	return free
}

// Waiting returns the number of statements that wait for a place.
func (b *Backend) Waiting() (n int) {
	places := b.store.pool.places
	places.mu.Lock()
	defer places.mu.Unlock()
	for p := range places.waiting {
		n += places.waiting[p].Len()
	}
	return n
}

// Gathered returns the number of requests in the groups that others can still join.
func (b *Backend) Gathered() int {
	return b.store.grantGroups.gathered() + b.store.releaseGroups.gathered()
}

func (g *grouper[Request, Reply]) gathered() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.gathering == nil {
		return 0
	}
	return len(g.gathering.members)
}

// DropIdle makes the next statement open a connection.
func (b *Backend) DropIdle() { b.store.pool.dropIdle() }
