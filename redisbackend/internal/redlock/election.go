package redlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/waiting"
)

// election counts the votes for one attempt.
type election struct {
	*round
	vote        script.Vote
	ballots     []ballot        // by server
	votes       int             // servers that have granted the request, with any token
	target      uint64          // the token that is being written back
	refusals    []*reply        // from servers where another request holds the vote or is ahead
	quarantines []time.Duration // remaining, of the servers that do not vote
	finished    int             // servers that have seen the request end
}

// ballot is the state of an election on one server.
type ballot struct {
	token    uint64 // 0 without a vote
	raisedTo uint64 // the greatest token that was sent to be written back
	asked    bool   // the vote was requested
	retried  bool   // and requested again, after the reply Late
	open     bool   // the attempt has a vote here, or may get one
}

func (g *Group) startElection(ctx context.Context, vote script.Vote) *election {
	e := &election{round: g.newRound(ctx), vote: vote, ballots: make([]ballot, len(g.servers))}
	for _, s := range g.responsive() {
		e.request(s)
	}
	return e
}

func (e *election) request(s *server) {
	vote := e.vote
	b := &e.ballots[s.index]
	b.asked = true
	b.open = true
	if now, known := e.group.timeAt(s); known {
		vote.ServeBy = now.Add(serveWithin)
	}
	e.send(e.group.Store.Vote(vote), &reply{from: s})
}

// run counts replies until a majority has accepted one token, or no majority can.
func (e *election) run(ctx context.Context) (token uint64, won bool) {
	for r := range e.replies(ctx) {
		e.count(r)
		if token, won := e.winner(); won {
			return token, true
		}
		if e.votes >= e.group.quorum { // but their tokens differ
			e.raise()
		} else if e.lost() {
			break
		}
	}
	return 0, false
}

// lost reports whether a majority has withheld its votes, and enough servers have taken part for
// the verdict to say why.
func (e *election) lost() bool {
	withheld := len(e.refusals) + len(e.quarantines) + e.finished
	return withheld >= e.group.quorum && e.turnout() >= e.group.quorum
}

// turnout returns the number of servers that have replied and are not quarantined.
func (e *election) turnout() int { return e.votes + len(e.refusals) + e.finished }

// count records a reply, and sends the further requests that it calls for.
func (e *election) count(r *reply) {
	g, b := e.group, &e.ballots[r.from.index]
	if r.raised {
		b.token = max(b.token, r.Token)
		return
	}
	b.open = r.Status == script.OK || r.InDoubt
	switch r.Status {
	case script.OK:
		b.token = r.Token
		e.votes++
	case script.Late: // the server hung, or its clock was set forward
		if !b.retried {
			b.retried = true
			e.awaited++
			e.request(r.from)
		}
	case script.Finished:
		e.finished++
	case script.Quarantined:
		e.quarantines = append(e.quarantines, r.Remaining)
	case script.Unmarked: // it was flushed, or its clock was set back
		e.quarantines = append(e.quarantines, g.Quarantine)
		g.post(r.from, g.Store.Mark(g.Durable))
	default:
		e.refusals = append(e.refusals, r)
	}
	for _, s := range g.servers {
		if len(e.quarantines) > 0 && !e.ballots[s.index].asked {
			e.request(s) // it seemed to hang, but the others may not be enough
		}
	}
}

// winner returns the token that a majority has accepted, unless a greater one is being written back.
func (e *election) winner() (token uint64, ok bool) {
	accepted := make(map[uint64]int)
	for _, b := range e.ballots {
		accepted[b.token]++
		eligible := b.token != 0 && b.token >= e.target
		if eligible && accepted[b.token] == e.group.quorum {
			return b.token, true
		}
	}
	return 0, false
}

// raise writes the greatest token back to the servers that voted with a smaller one.
func (e *election) raise() {
	if e.target == 0 { // the first raise takes another round trip, so the wait starts over
		e.awaited = e.group.quorum
		e.timer = nil
	}
	for _, b := range e.ballots {
		e.target = max(e.target, b.token)
	}
	for i, b := range e.ballots {
		voted := b.token != 0
		behind := max(b.token, b.raisedTo) < e.target
		if voted && behind {
			e.ballots[i].raisedTo = e.target
			e.send(e.group.Store.Raise(e.vote, e.target), &reply{from: e.group.servers[i], raised: true})
		}
	}
}

// unsettled returns the servers on which the attempt may have left a vote.
func (e *election) unsettled() []*server {
	for _, r := range e.failed {
		b := &e.ballots[r.from.index]
		onlyRequest := !r.raised && !b.retried // then its failure alone says whether there is a vote
		if onlyRequest {
			b.open = r.InDoubt
		}
	}
	return slices.DeleteFunc(slices.Clone(e.group.servers), func(s *server) bool { return !e.ballots[s.index].open })
}

// allRefusals includes the refusals that have arrived since the election was won.
func (e *election) allRefusals() []*reply {
	for len(e.inbox) > 0 {
		switch r := <-e.inbox; r.Status {
		case script.Held, script.Queued:
			e.refusals = append(e.refusals, r)
		case script.Unmarked:
			e.group.post(r.from, e.group.Store.Mark(e.group.Durable))
		}
	}
	return e.refusals
}

// verdict is the result of an attempt.
type verdict struct {
	waiting.Outcome
	split     bool // no request can have a majority
	uncertain bool // whether one has depends on servers that did not reply
}

// worthRetry reports whether a request that does not wait tries again after so many tries.
func (v verdict) worthRetry(tries int) bool {
	switch {
	case v.split:
		return tries < splitTries
	case v.uncertain:
		return tries == 1
	}
	return false
}

// verdict explains an election that was not won.
func (e *election) verdict(ctx context.Context) (v verdict, _ error) {
	g := e.group
	short := g.quorum - e.turnout() // how many more servers would have had to take part
	switch {
	case e.finished >= g.quorum:
		return v, waiting.ErrFinished
	case short > len(e.quarantines), ctx.Err() != nil:
		return v, e.noQuorum(ctx, e.turnout())
	case short > 0: // the quarantined servers would have been enough
		slices.Sort(e.quarantines)
		left := e.quarantines[short-1]
		reason := fmt.Errorf("new or restarted Redlock servers are quarantined, and grant nothing for another %v",
			left.Round(time.Millisecond))
		if e.vote.Mode != script.Once {
			g.warnOnce(ctx, reason)
		}
		v.Refusal = backend.Unavailable(reason)
		v.Delay = waiting.Delay(left, 1)
		return v, nil
	}
	return e.held(), nil
}

// warnOnce logs a quarantine, unless one was logged since the last grant.
func (g *Group) warnOnce(ctx context.Context, quarantine error) {
	warned := g.warned.Swap(true)
	if !warned {
		g.Logger.WarnContext(ctx, quarantine.Error())
	}
}

// held describes the rival with the most votes.
func (e *election) held() (v verdict) {
	quorum := e.group.quorum
	held := &locker.HeldError{Key: e.vote.Key}
	freeIn := make([]time.Duration, e.votes) // for each server; our own votes are free now
	rivals := make(map[string]int)           // votes by ID; "" counts those reserved for a waiter
	most := 0                                // votes of one rival
	position := 1                            // the furthest back in any queue
	for _, r := range e.refusals {
		freeIn = append(freeIn, r.Remaining)
		position = max(position, r.Position)
		rivals[r.ID]++
		if r.ID != "" && rivals[r.ID] > most {
			most = rivals[r.ID]
			_, held.Holder = script.SplitLabel(r.Label)
		}
	}
	slices.Sort(freeIn)
	if len(freeIn) >= quorum {
		held.Remaining = freeIn[quorum-1] // until a majority is free
	}
	v.Refusal = held
	v.Delay = waiting.Delay(held.Remaining, position)
	reserved := rivals[""] > 0
	if !reserved && most < quorum {
		unheard := len(e.ballots) - len(freeIn)
		v.split = most+unheard < quorum
		v.uncertain = !v.split
	}
	if v.split { // those at the front of the queues tend to try again first
		steps := 1 + rand.N(min(position, waiting.MaxSpreadPosition))
		v.Delay = time.Duration(steps) * splitDelay
	}
	return v
}
