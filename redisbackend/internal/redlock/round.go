package redlock

import (
	"cmp"
	"context"
	"errors"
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
	// sendWithin is how long a call stays queued for a server that hangs.
	sendWithin = 5 * time.Second
	// serveWithin is how long a vote request may take to reach a server. It is less than sendWithin,
	// so that the call that undoes a vote is still sent when a server resumes and grants it.
	serveWithin = sendWithin - time.Second
	undoDelay   = 200 * time.Millisecond
)

// reply is one server's outcome of a call.
type reply struct {
	transport.Result
	from   *server
	err    error
	raised bool // the call was Store.Raise
}

// round sends calls to several servers and collects their replies.
type round struct {
	group   *Group
	began   time.Time // before anything was sent
	inbox   chan *reply
	pending int
	awaited int           // replies until the timer starts
	wait    time.Duration // for the remaining replies
	timer   *time.Timer
	errs    []error
}

func (g *Group) newRound() *round {
	// The inbox has room for two votes from each server, and a raise for each greater token.
	inbox := make(chan *reply, len(g.servers)*(2+g.quorum))
	return &round{group: g, began: time.Now(), inbox: inbox, awaited: g.quorum, wait: undecidedWait}
}

// responsive leaves out servers that hang, if the others are a majority. Calls would pile up there.
func (g *Group) responsive() []*server {
	if servers := slices.DeleteFunc(slices.Clone(g.servers), (*server).Hung); len(servers) >= g.quorum {
		return servers
	}
	return g.servers
}

func (g *Group) broadcast(ctx context.Context, call script.Call) *round {
	rd := g.newRound()
	for _, s := range g.responsive() {
		rd.send(ctx, call, &reply{from: s})
	}
	return rd
}

// send makes a call on r.from and delivers r with its outcome. The call goes out even if the other
// servers decide the round first.
func (rd *round) send(ctx context.Context, call script.Call, r *reply) {
	deadline := time.Now().Add(sendWithin)
	if d, ok := ctx.Deadline(); ok && d.Before(deadline) {
		deadline = d
	}
	rd.pending++
	r.from.Submit(context.WithoutCancel(ctx), call, deadline, func(res transport.Result, err error) {
		if err == nil {
			rd.group.observe(r.from, res.Now)
		}
		r.Result, r.err = res, err
		rd.inbox <- r
	})
}

// undo sends a call that gives up votes. After a timeout it retries in the background, because the
// vote request may still arrive on another connection.
func (g *Group) undo(servers []*server, call script.Call) *round {
	rd, deadline := g.newRound(), time.Now().Add(sendWithin)
	rd.pending = len(servers)
	for _, s := range servers {
		var retry func(transport.Result, error)
		retry = func(_ transport.Result, err error) {
			if errors.Is(err, transport.ErrTimeout) && time.Until(deadline) > undoDelay {
				time.AfterFunc(undoDelay, func() { s.Submit(g.gate.Context(), call, deadline, retry) })
			}
		}
		s.Submit(g.gate.Context(), call, deadline, func(res transport.Result, err error) {
			rd.inbox <- &reply{Result: res, from: s, err: err}
			retry(res, err)
		})
	}
	return rd
}

// replies yields the successful replies until all have arrived, the slow servers have had their
// time, or ctx ends.
func (rd *round) replies(ctx context.Context) iter.Seq[*reply] {
	return func(yield func(*reply) bool) {
		for r := rd.next(ctx); r != nil; r = rd.next(ctx) {
			rd.pending--
			rd.awaited--
			if r.err != nil {
				rd.errs = append(rd.errs, r.from.Blame(r.err))
			} else if !yield(r) {
				return
			}
		}
	}
}

func (rd *round) next(ctx context.Context) *reply {
	if len(rd.inbox) > 0 {
		return <-rd.inbox
	}
	if rd.pending == 0 {
		return nil
	}
	if rd.timer == nil && rd.awaited <= 0 {
		rd.timer = time.NewTimer(max(rd.wait, time.Since(rd.began)))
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
	return fmt.Errorf("no quorum: %d of %d servers took part, and %d are needed to agree: %w",
		replied, len(rd.group.servers), rd.group.quorum, cmp.Or(transport.Join(rd.errs), transport.ErrTimeout))
}
