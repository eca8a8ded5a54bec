package redlock

import (
	byTime "container/heap"
	"math/rand/v2"
	"slices"
)

// This file models Redlock's rules for tokens and votes: five servers, some clients, and a network
// that delays, loses and repeats messages. A seed determines a run. The rules mirror this package
// and ../script/lua/redlock_*.lua. Each can be turned off, and the model must then find a violation.

// Times of the model are about microseconds; only their proportions matter.
const (
	modelServers    = 5
	modelQuorum     = modelServers/2 + 1
	modelClients    = 4
	modelTTL        = 1000
	modelQuarantine = 1500 // longer than the TTL, and than the clocks of the servers differ
	modelSkew       = 1200
	modelLife       = 24000
)

// modelRules says what differs from the real protocol. The zero value is the real one.
type modelRules struct {
	noWriteBack   bool // the greatest token of the votes is used without telling the servers
	notStrict     bool // a server takes a token that it has seen already
	plainCounters bool // a server that lost its data begins at zero, and tokens are not times
	noFloor       bool // a server that lost its data takes whatever is proposed, after its quarantine
	noQuarantine  bool // a server that lost its data votes at once
	repairsAll    bool // a server accepts repairs during its quarantine
	yieldsLater   bool // a late yield takes back the vote of a later attempt, too
	extendsOld    bool // the vote of an earlier attempt stays one, also when it was extended
	trustsAnswers bool // validity counts from the last answer
}

// modelServer is one server's state.
type modelServer struct {
	clock int          // ahead of true time by
	born  int          // by its own clock: since when it remembers everything
	token int          // 0 if it knows nothing of the lock
	owner int          // 0 if nobody
	began int          // the attempt by which it got the vote
	until int          // by its own clock; 0 if it was released
	gone  map[int]bool // requests that get no vote any more: true if they are over, false if only their vote here is
}

type modelGrant struct {
	owner, attempt    int
	token             int
	began, won, ended int // in true time; ended is when nobody believes in it any more
}

type modelRun struct {
	rules    modelRules
	random   *rand.Rand
	now      int
	events   modelEvents
	sequence int
	servers  [modelServers]modelServer
	owners   int
	attempts int
	grants   []modelGrant
	heedless bool // clients of this run do not look at the time at all
	losses   int  // of a hundred messages
}

// playModel runs one seed.
func playModel(seed uint64, rules modelRules) (*modelRun, []string) {
	r := &modelRun{rules: rules, random: rand.New(rand.NewPCG(seed, 1))}
	r.heedless = r.random.IntN(3) == 0
	r.losses = []int{2, 10, 25}[r.random.IntN(3)]
	for i := range r.servers {
		r.servers[i] = modelServer{clock: r.random.IntN(modelSkew), born: -2 * modelQuarantine, gone: map[int]bool{}}
	}
	for range modelClients {
		r.in(r.random.IntN(500), r.lock)
	}
	r.in(r.random.IntN(3000), r.wipe)
	for len(r.events) > 0 {
		e := byTime.Pop(&r.events).(modelEvent)
		if r.now = e.at; r.now < modelLife {
			e.do()
		}
	}
	return r, r.broken()
}

// wipe erases a server's data, and sometimes that of several.
func (r *modelRun) wipe() {
	for n := 1 + r.random.IntN(3)/2; n > 0; n-- {
		s := &r.servers[r.random.IntN(modelServers)]
		*s = modelServer{clock: s.clock, born: r.now + s.clock, gone: map[int]bool{}}
	}
	// No more than a minority within the quarantine: with more, locks are forgotten, though tokens still grow.
	r.in(modelQuarantine+modelSkew+r.random.IntN(3000), r.wipe)
}

// The rules of a server. Each is one atomic script.

func (r *modelRun) quarantined(s *modelServer) bool {
	return !r.rules.noQuarantine && !r.rules.plainCounters && r.now+s.clock < s.born+modelQuarantine
}

// vote grants a free lock with the proposed token, or the next greater one that the server has not
// seen. A request keeps a vote from an earlier attempt.
func (r *modelRun) vote(s *modelServer, owner, attempt, proposed int) (token int) {
	clock := r.now + s.clock
	_, gone := s.gone[owner]
	held := s.until > clock
	if gone || r.quarantined(s) || s.owner != owner && held {
		return 0
	}
	if s.owner == owner {
		switch {
		case s.until == 0, s.began > attempt, s.began == attempt && !held: // released, or a late copy
			return 0
		case held:
			s.began, s.until = attempt, clock+modelTTL
			return s.token
		}
	}
	floor := s.token
	if !r.rules.plainCounters && !r.rules.noFloor {
		if floor = max(floor, s.born); !r.rules.noQuarantine {
			floor = max(floor, s.born+modelQuarantine)
		}
	}
	if r.rules.notStrict {
		s.token = max(proposed, floor)
	} else {
		s.token = max(proposed, floor+1)
	}
	s.give(owner, attempt, clock+modelTTL)
	return s.token
}

// give records the new holder and the previous holder's tombstone.
func (s *modelServer) give(owner, attempt, until int) {
	if s.owner != 0 && s.owner != owner {
		s.gone[s.owner] = s.until == 0
	}
	s.owner, s.began, s.until = owner, attempt, until
}

// yield returns the vote of a failed attempt.
func (r *modelRun) yield(s *modelServer, owner, attempt int) {
	if s.owner == owner && s.until > r.now+s.clock && (s.began <= attempt || r.rules.yieldsLater) {
		s.owner, s.until = 0, 0
	}
}

// raise writes back the greatest token of the votes.
func (r *modelRun) raise(s *modelServer, owner, token int) int {
	if s.owner != owner || s.until <= r.now+s.clock {
		return 0
	}
	s.token = max(s.token, token)
	return s.token
}

// extend renews a vote and assigns it to the winning attempt.
func (r *modelRun) extend(s *modelServer, owner, attempt int) (held, clock int) {
	clock = r.now + s.clock
	if s.owner != owner || s.until <= clock {
		return 0, clock
	}
	if s.until = clock + modelTTL; !r.rules.extendsOld {
		s.began = max(s.began, attempt)
	}
	return 1, clock
}

// repair restores a lock on a server that lacks it, for no longer than the majority keeps it.
func (r *modelRun) repair(s *modelServer, owner, attempt, token, until int) int {
	clock := r.now + s.clock
	over := s.gone[owner] || s.owner == owner && s.until == 0
	if over || r.quarantined(s) && !r.rules.repairsAll || s.until > clock || until <= clock {
		return 0
	}
	s.token = max(s.token, token)
	s.give(owner, attempt, until)
	return 1
}

func (r *modelRun) release(s *modelServer, owner int) {
	s.gone[owner] = true
	if s.owner == owner {
		s.until = 0
	}
}

// The rules of a client.

// median returns a client's estimate of the servers' median time. It may lag.
func (r *modelRun) median() int {
	var clocks []int
	for _, s := range r.servers {
		clocks = append(clocks, r.now+s.clock)
	}
	slices.Sort(clocks)
	behind := r.random.IntN(30)
	switch r.random.IntN(8) {
	case 0:
		behind = r.random.IntN(4000)
	case 1:
		behind = r.now + modelSkew
	}
	return max(clocks[len(clocks)/2]-behind, 1)
}

// lock repeatedly acquires and holds the lock.
func (r *modelRun) lock() {
	r.owners++
	r.try(r.owners)
}

// try makes one attempt. Without a majority it gives up or tries again.
func (r *modelRun) try(owner int) {
	r.attempts++
	attempt := r.attempts
	g := &modelGrant{owner: owner, attempt: attempt, began: r.now}
	proposed := r.median()
	if r.rules.plainCounters {
		proposed = 1
	}
	votes, raised := map[int]int{}, map[int]int{} // tokens by server
	over, goal := false, 0
	var decide func()
	giveUp := func() {
		over = true
		if r.random.IntN(2) == 0 {
			r.undo(owner)
			r.in(50+r.random.IntN(300), r.lock)
			return
		}
		for i := range r.servers {
			r.ask(func() int { r.yield(&r.servers[i], owner, attempt); return 1 }, func(int) {})
		}
		r.in(r.random.IntN(300), func() { r.try(owner) })
	}
	decide = func() {
		if over || len(votes) < modelQuorum {
			return
		}
		greatest, equal := 0, map[int]int{}
		for _, token := range votes {
			greatest = max(greatest, token)
			equal[token]++
		}
		for token, n := range equal { // one of them at most
			if n >= modelQuorum && token >= goal {
				over, g.token = true, token
			}
		}
		if !over && r.rules.noWriteBack {
			over, g.token = true, greatest
		}
		if over {
			r.won(g)
			return
		}
		goal = greatest
		for i := range r.servers { // in order: a seed must give the same run
			if token, voted := votes[i]; voted && token < greatest && raised[i] < greatest {
				raised[i] = greatest
				r.ask(func() int { return r.raise(&r.servers[i], owner, greatest) }, func(token int) {
					if token > 0 && !over {
						votes[i] = token
						decide()
					}
				})
			}
		}
	}
	for i := range r.servers {
		r.ask(func() int { return r.vote(&r.servers[i], owner, attempt, proposed) }, func(token int) {
			if token != 0 && !over {
				votes[i] = max(votes[i], token)
				decide()
			}
		})
	}
	r.in(300+r.random.IntN(1500), func() {
		if !over {
			giveUp()
		}
	})
}

// won records a grant, valid for the TTL from before the first request.
func (r *modelRun) won(g *modelGrant) {
	g.won = r.now
	believed := g.began + modelTTL
	if r.rules.trustsAnswers {
		believed = g.won + modelTTL
	}
	if g.won >= believed && !r.heedless {
		r.undo(g.owner)
		r.in(r.random.IntN(100), r.lock)
		return
	}
	g.ended = believed
	r.grants = append(r.grants, *g)
	index := len(r.grants) - 1
	done := r.now + r.random.IntN(2*modelTTL)
	var beat func()
	beat = func() {
		held := &r.grants[index]
		switch {
		case r.now >= done, r.now >= held.ended && !r.heedless:
			held.ended = min(held.ended, r.now)
			r.undo(held.owner)
			r.in(r.random.IntN(200), r.lock)
			return
		}
		r.renew(held, func(start int) {
			if held := &r.grants[index]; r.now < held.ended && held.ended < start+modelTTL && r.now < done {
				held.ended = start + modelTTL
			}
		})
		r.in(min(modelTTL/3, max(done-r.now, 1), max(held.ended-r.now, 1)), beat)
	}
	beat()
}

// renew extends a lock, and repairs the other servers if a majority still holds it.
func (r *modelRun) renew(held *modelGrant, renewed func(start int)) {
	g := *held
	start, yes := r.now, map[int]bool{} // a server may answer twice
	type absent struct{ server, clock int }
	var missing []absent
	for i := range r.servers {
		clock := 0
		r.ask(func() (held int) { held, clock = r.extend(&r.servers[i], g.owner, g.attempt); return held + 1 }, func(answer int) {
			switch answer {
			case 1:
				missing = append(missing, absent{i, clock - (r.now - start)})
			case 2:
				yes[i] = true
			}
			if len(yes) >= modelQuorum {
				renewed(start)
				for _, a := range missing {
					r.ask(func() int { return r.repair(&r.servers[a.server], g.owner, g.attempt, g.token, a.clock+modelTTL) }, func(int) {})
				}
				missing = nil
			}
		})
	}
}

func (r *modelRun) undo(owner int) {
	for i := range r.servers {
		r.ask(func() int { r.release(&r.servers[i], owner); return 1 }, func(int) {})
	}
}

// The network.

// ask delivers a request and its reply, which may be delayed, lost or duplicated.
func (r *modelRun) ask(request func() int, answer func(int)) {
	for copies := 1 + r.random.IntN(20)/19; copies > 0; copies-- {
		if r.random.IntN(100) < r.losses {
			continue
		}
		r.in(r.delay(), func() {
			reply := request()
			if r.random.IntN(100) >= r.losses {
				r.in(r.delay(), func() { answer(reply) })
			}
		})
	}
}

func (r *modelRun) delay() int {
	switch r.random.IntN(25) {
	case 0:
		return r.random.IntN(4 * modelTTL)
	case 1, 2:
		return r.random.IntN(modelTTL)
	}
	return 1 + r.random.IntN(60)
}

func (r *modelRun) in(delay int, do func()) {
	r.sequence++
	byTime.Push(&r.events, modelEvent{r.now + delay, r.sequence, do})
}

type modelEvent struct {
	at, sequence int
	do           func()
}

type modelEvents []modelEvent

func (e modelEvents) Len() int { return len(e) }
func (e modelEvents) Less(i, j int) bool {
	return e[i].at < e[j].at || e[i].at == e[j].at && e[i].sequence < e[j].sequence
}
func (e modelEvents) Swap(i, j int) { e[i], e[j] = e[j], e[i] }
func (e *modelEvents) Push(x any)   { *e = append(*e, x.(modelEvent)) }
func (e *modelEvents) Pop() any {
	last := (*e)[len(*e)-1]
	*e = (*e)[:len(*e)-1]
	return last
}
