package sqlbackend

import (
	"context"
	"io"
	"sync/atomic"
	"time"
)

// MaxGroup is the most keys in one statement.
const MaxGroup = maxGroup

// SlowConnect is how long a group waits for a new connection.
const SlowConnect = slowConnect

// GroupCounts counts the requests that have shared a statement with another.
type GroupCounts struct{ Grants, Releases atomic.Int64 }

// CountGroups must be called before the Backend is used.
func (b *Backend) CountGroups(counts *GroupCounts) {
	b.store.grantGroups.count(&counts.Grants)
	b.store.readGroups.count(&counts.Grants)
	b.store.insertGroups.count(&counts.Grants)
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

// ActBusy makes every statement join a group if it can, as if the pool were always busy. It must be
// called before the Backend is used.
func (b *Backend) ActBusy() {
	always := func() bool { return true }
	b.store.grantGroups.mustWait = always
	b.store.releaseGroups.mustWait = always
	b.store.readGroups.mustWait = always
	b.store.insertGroups.mustWait = always
}

// AfterSharedInsert calls f before a group of inserts gives its members their results. It must be called
// before the Backend is used.
func (b *Backend) AfterSharedInsert(f func()) {
	b.store.insertGroups.send = func(c session, writes []write) (map[string]struct{}, error) {
		defer f()
		return b.store.sendInsertGroup(c, writes)
	}
}

// LoseReleaseReply makes the next group of releases call meanwhile after its statement, and then fail as
// if the reply were lost. It must be called while no release is running.
func (b *Backend) LoseReleaseReply(meanwhile func()) {
	var lost atomic.Bool
	b.store.releaseGroups.send = func(c session, writes []write) (map[string]struct{}, error) {
		written, err := b.store.sendReleaseGroup(c, writes)
		if lost.Swap(true) {
			return written, err
		}
		meanwhile()
		return nil, io.ErrUnexpectedEOF
	}
}

// SetReplyTime pretends that the latest statement took so long.
func (b *Backend) SetReplyTime(took time.Duration) { b.store.pool.noteReplyTime(took) }

// TakePlaces makes statements wait until free is called.
func (b *Backend) TakePlaces() (free func()) {
	pool := b.store.pool
	taken := make([]int, placeCount(pool.db, pool.owned))
	for i := range taken {
		taken[i], _ = pool.places.take(context.Background(), renewing) // the context never ends
	}
	if b.store.groupsReads() {
		b.SetReplyTime(0) // so that groups can fill up, however busy the machine is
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
	s := b.store
	return s.grantGroups.gathered() + s.releaseGroups.gathered() + s.readGroups.gathered() + s.insertGroups.gathered()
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
