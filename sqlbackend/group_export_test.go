package sqlbackend

import (
	"context"
	"io"
	"sync/atomic"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/sqlbackend/internal/pool"
)

// MaxGroup is the most keys in one statement.
const MaxGroup = pool.MaxGroup

// SlowConnect is how long a group waits for a new connection.
const SlowConnect = pool.SlowConnect

// GroupCounts counts the requests that have shared a statement with another.
type GroupCounts struct{ Grants, Releases, Renewals atomic.Int64 }

// CountGroups must be called before the Backend is used.
func (b *Backend) CountGroups(counts *GroupCounts) {
	countShared(b.store.grantGroups.Rig(), &counts.Grants)
	countShared(b.store.readGroups.Rig(), &counts.Grants)
	countShared(b.store.insertGroups.Rig(), &counts.Grants)
	countShared(b.store.releaseGroups.Rig(), &counts.Releases)
	countShared(b.store.renewalGroups.Rig(), &counts.Renewals)
}

func countShared[Request, Reply any](rules *pool.Rules[Request, Reply], shared *atomic.Int64) {
	send := rules.Send
	rules.Send = func(c pool.Session, requests []Request) (map[string]Reply, error) {
		if len(requests) > 1 {
			shared.Add(int64(len(requests)))
		}
		return send(c, requests)
	}
}

// ActBusy makes every statement join a group if it can, as if the pool were always busy. It must be
// called before the Backend is used.
func (b *Backend) ActBusy() {
	b.store.sql.upsert = "" // a busy pool does not send it
	always := func() bool { return true }
	b.store.grantGroups.Rig().MustWait = always
	b.store.releaseGroups.Rig().MustWait = always
	b.store.readGroups.Rig().MustWait = always
	b.store.insertGroups.Rig().MustWait = always
}

// DelayRenewalGroups keeps groups of renewals from taking a connection until resume is called.
func (b *Backend) DelayRenewalGroups() (resume func()) {
	resumed := make(chan struct{})
	b.store.renewalGroups.Rig().Await = func(ctx context.Context) {
		select {
		case <-resumed:
		case <-ctx.Done():
		}
	}
	return func() { close(resumed) }
}

// AfterSharedInsert calls f before a group of inserts gives its members their results. It must be called
// before the Backend is used.
func (b *Backend) AfterSharedInsert(f func()) {
	b.store.insertGroups.Rig().Send = func(c pool.Session, writes []write) (map[string]struct{}, error) {
		defer f()
		return b.store.sendInsertGroup(c, writes)
	}
}

// LoseReleaseReply makes the next group of releases call meanwhile after its statement, and then fail as
// if the reply were lost. It must be called while no release is running.
func (b *Backend) LoseReleaseReply(meanwhile func()) {
	var lost atomic.Bool
	b.store.releaseGroups.Rig().Send = func(c pool.Session, writes []write) (map[string]struct{}, error) {
		written, err := b.store.sendReleaseGroup(c, writes)
		if lost.Swap(true) {
			return written, err
		}
		meanwhile()
		return nil, io.ErrUnexpectedEOF
	}
}

// LoseRenewalReply is like LoseReleaseReply for the next group of renewals.
func (b *Backend) LoseRenewalReply(meanwhile func()) {
	var lost atomic.Bool
	b.store.renewalGroups.Rig().Send = func(c pool.Session, batches []renewalBatch) (map[string][]casbackend.Version, error) {
		versions, err := b.store.sendRenewalGroup(c, batches)
		if lost.Swap(true) {
			return versions, err
		}
		meanwhile()
		return nil, io.ErrUnexpectedEOF
	}
}

// SetReplyTime pretends that the latest statement took so long.
func (b *Backend) SetReplyTime(took time.Duration) { b.store.pool.Rig().SetReplyTime(took) }

// TakePlaces makes statements wait until free is called.
func (b *Backend) TakePlaces() (free func()) {
	taken := make([]func(), b.store.pool.Rig().Places())
	for i := range taken {
		taken[i] = b.TakePlace()
	}
	if b.store.groupsReads() {
		b.SetReplyTime(0) // so that groups can fill up, however busy the machine is
	}
	return func() {
		for _, free := range taken {
			free()
		}
	}
}

// TakePlace leaves statements one place less until free is called.
func (b *Backend) TakePlace() (free func()) { return b.store.pool.Rig().TakePlace() }

// BeginLogin pretends that a login is under way until end is called.
func (b *Backend) BeginLogin() (end func()) { return b.store.pool.Rig().BeginLogin() }

// Waiting returns the number of statements that wait for a place.
func (b *Backend) Waiting() int { return b.store.pool.Rig().Waiting() }

// Gathered returns the number of requests in the groups that others can still join.
func (b *Backend) Gathered() int {
	s := b.store
	return s.grantGroups.Gathered() + s.releaseGroups.Gathered() + s.readGroups.Gathered() + s.insertGroups.Gathered() +
		s.renewalGroups.Gathered()
}

// DropIdle makes the next statement open a connection.
func (b *Backend) DropIdle() { b.store.pool.Rig().DropIdle() }
