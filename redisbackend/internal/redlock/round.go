package redlock

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"time"

	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// undecidedWait is how long the other servers get when a majority has replied without deciding
	// the call. On a slow network it is as long as the majority took.
	undecidedWait = 500 * time.Millisecond
	// decidedWait is how long they get when their replies are merely useful.
	decidedWait = 50 * time.Millisecond
	// serveWithin is how long a vote request may take to reach a server. It is less than a call stays
	// queued, so that the call that undoes a vote is still sent when a server resumes and grants it.
	serveWithin = transport.Timeout - time.Second
)

// reply is one server's result of a call.
type reply struct {
	transport.Result
	from   *server
	raised bool // the call was Store.Raise
}

// round sends calls to several servers and collects their replies.
type round struct {
	group   *Group
	began   time.Time       // before anything was sent
	sending context.Context // calls that are still queued are dropped when it ends
	abandon func()          // ends sending
	inbox   chan *reply
	pending int           // calls whose results have not been read
	awaited int           // replies until the timer starts
	wait    time.Duration // for the remaining replies
	timer   *time.Timer   // ends the round; nil while replies are awaited without a limit
	failed  []*reply      // the results with an error, which replies does not yield
}

// newRound returns a round whose calls go out even if other servers decide it first, but not if the
// caller gives up while it waits for replies.
func (g *Group) newRound(ctx context.Context) *round {
	// The inbox has room for two votes from each server, and a raise for each greater token.
	inbox := make(chan *reply, len(g.servers)*(2+g.quorum))
	rd := &round{group: g, began: time.Now(), inbox: inbox, awaited: g.quorum, wait: undecidedWait}
	rd.sending, rd.abandon = context.WithCancel(context.WithoutCancel(ctx))
	return rd
}

// responsive leaves out servers that hang, if the others are a majority. Calls would pile up there.
func (g *Group) responsive() []*server {
	if servers := slices.DeleteFunc(slices.Clone(g.servers), (*server).Hung); len(servers) >= g.quorum {
		return servers
	}
	return g.servers
}

func (g *Group) broadcast(ctx context.Context, call script.Call) *round {
	rd := g.newRound(ctx)
	for _, s := range g.responsive() {
		rd.send(call, &reply{from: s})
	}
	return rd
}

// undo sends a call that gives up votes. It goes out even if the caller gives up or a server hangs.
func (g *Group) undo(ctx context.Context, servers []*server, call script.Call) *round {
	rd := g.newRound(ctx)
	rd.abandon = func() {}
	for _, s := range servers {
		rd.send(call, &reply{from: s})
	}
	return rd
}

// send makes a call on r.from and delivers r with its result.
func (rd *round) send(call script.Call, r *reply) {
	rd.pending++
	r.from.Submit(rd.sending, call, func(res transport.Result) {
		if res.Err == nil {
			rd.group.observe(r.from, res.Now)
		}
		r.Result = res
		rd.inbox <- r
	})
}

// replies yields the successful replies until all have arrived, the slow servers have had their
// time, or ctx ends.
func (rd *round) replies(ctx context.Context) iter.Seq[*reply] {
	return func(yield func(*reply) bool) {
		for {
			r := rd.next(ctx)
			if r == nil {
				return
			}
			rd.pending--
			rd.awaited--
			if r.Err != nil {
				rd.failed = append(rd.failed, r)
			} else if !yield(r) {
				return
			}
		}
	}
}

// next returns the next result, or nil if the round is over.
func (rd *round) next(ctx context.Context) *reply {
	if len(rd.inbox) > 0 {
		return <-rd.inbox
	}
	if rd.pending == 0 {
		return nil
	}
	if rd.timer == nil && rd.awaited <= 0 {
		majorityTook := time.Since(rd.began)
		rd.timer = time.NewTimer(max(rd.wait, majorityTook))
	}
	var late <-chan time.Time
	if rd.timer != nil {
		late = rd.timer.C
	}
	select {
	case r := <-rd.inbox:
		return r
	case <-late:
	case <-ctx.Done():
		rd.abandon()
	}
	return nil
}

// decided leaves the remaining servers only a moment to reply.
func (rd *round) decided() { rd.timer = time.NewTimer(decidedWait) }

// noQuorum returns the error for a round whose replies decide nothing.
func (rd *round) noQuorum(ctx context.Context, replied int) error {
	if transport.Ended(ctx) != nil {
		return transport.Abandoned(ctx, rd.began)
	}
	var errs []error
	for _, r := range rd.failed {
		errs = append(errs, r.from.Blame(r.Err))
	}
	return fmt.Errorf("no quorum: %d of %d servers took part, and %d are needed to agree: %w",
		replied, len(rd.group.servers), rd.group.quorum, cmp.Or(transport.Join(errs), transport.ErrTimeout))
}
