// Package fairness keeps one casbackend.Backend from starving other processes. It decides when a call
// pauses, and when a waiter posts a notice.
//
// Mutual exclusion does not depend on it. It has no Store and no way to write a lock's record: it can
// only sleep, and read and post notices through the two functions that [New] receives.
//
// The decisions are the methods of [Rules], which read no clock and change nothing. A [Policy] holds
// the state of a Backend, and a [Call] that of one Acquire.
package fairness

import (
	"context"
	"time"

	"github.com/locker/locker/casbackend/internal/recent"
	"github.com/locker/locker/internal/pace"
)

// Rules holds the durations on which the decisions depend.
type Rules struct {
	Poll           time.Duration // the poll interval
	NoticeLifetime time.Duration // how long a notice counts
	RecentNotice   time.Duration // how long it shows that its process may still be trying
}

// Policy remembers a Backend's recent calls, by key. It is safe for concurrent use.
type Policy struct {
	Rules
	readNotice func(ctx context.Context, key string) Notice
	postNotice func(key string, behind uint64)

	releases recent.Map[*Release]      // see turn.go
	demands  recent.Map[*demand]       // see notice.go
	Limits   recent.Map[time.Duration] // see caller.go
}

// New returns a Policy. Read returns a key's notice, and post writes one without blocking.
func New(rules Rules, read func(ctx context.Context, key string) Notice, post func(key string, behind uint64)) *Policy {
	p := &Policy{Rules: rules, readNotice: read, postNotice: post}
	p.releases.Lifetime = max(rules.TurnLength(), pace.Silence)
	p.demands.Lifetime = rules.TurnLength()
	p.Limits.Lifetime = limitLifetime
	return p
}

// Call is the state of one Acquire.
type Call struct {
	*Policy
	key     string
	noWait  bool
	began   time.Time
	TryTook time.Duration // the latest try of the key; Acquire sets it

	follows *Release // this Backend's release that preceded the latest try, or nil
	atRisk  bool     // it has made a pause that is to blame if the caller gives up
	demand  *demand  // nil until the key is refused
}

// NewCall returns the state of an Acquire that begins now.
func (p *Policy) NewCall(key string, noWait bool) Call {
	return Call{Policy: p, key: key, noWait: noWait, began: time.Now()}
}
