package pool

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

const (
	stallTimeout  = 3 * time.Second        // a session that is silent this long is presumed dead
	checkInterval = 500 * time.Millisecond // how often a session is checked
	dialPause     = 100 * time.Millisecond // between a failed connection and the next
	keepIdle      = 30 * time.Second       // how long an idle session stays open
	keepControl   = 5 * time.Minute        // the same for the control session
)

// ListenDelay is how long a session holds locks before it listens for break requests, however few
// they are. Break in earlier releases gives up after half a second if it may not terminate the
// session. The LISTEN statement restarts the idle timeout, so the delay also adds to a lock's expiry.
const ListenDelay = 100 * time.Millisecond

// Member is a session in a Pool, with the record of what it is used for.
type Member struct {
	*session.Session // nil until dialed

	pool     *Pool
	control  bool
	keep     time.Duration // how long it may be idle; the server allows twice that
	dialed   *task
	check    *time.Timer
	gone     chan struct{}
	attempts chan struct{} // a semaphore of size maxAttempts

	prepared  *task // nil if the token source must be prepared (again)
	sequence  int64 // the result of prepared
	needs     map[Need]int
	slots     int
	held      int   // the number of slots with a valid lease
	waiter    *Slot // the slot that has the session to itself
	removed   bool
	listening bool
	heldSince time.Time // when held last rose from 0
	lastUsed  time.Time
	shortest  time.Duration // a lower bound on the server's idle timeout
	ping      *wire.Reply   // the latest heartbeat
	pingSent  clock.Reading
}

// open starts to connect a session. It requires p.mu.
func (p *Pool) open(role string) *Member {
	s := &Member{
		pool: p, keep: keepIdle, check: time.NewTimer(checkInterval), gone: make(chan struct{}),
		attempts: make(chan struct{}, maxAttempts), needs: make(map[Need]int),
	}
	places := p.places
	if role == "control" { // it frees the places of others, so it must not wait for one
		s.control, s.keep, places = true, keepControl, make(chan struct{}, 1)
	}
	s.shortest = 2 * s.keep
	pause := time.Until(p.nextDial)
	s.dialed = p.start(func(ctx context.Context) error {
		conn, err := s.dial(ctx, role, pause, places)
		p.mu.Lock()
		if s.Session = conn; err != nil {
			s.remove()
			p.nextDial, err = time.Now().Add(dialPause), DialError{err}
		} else if s.lastUsed = time.Now(); conn.ReadOnly {
			s.keep = stallTimeout
		}
		p.mu.Unlock()
		if err == nil && !p.gate.Go(func(ctx context.Context) { s.run(ctx); <-places }) {
			conn.Close()
			return locker.ErrClosed
		}
		return err
	})
	return s
}

// dial takes a place and connects. Only the control session may be on a read-only server.
func (s *Member) dial(
	ctx context.Context, role string, pause time.Duration, places chan struct{},
) (*session.Session, error) {
	select {
	case <-time.NewTimer(pause).C:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	select {
	case places <- struct{}{}:
	case <-time.NewTimer(session.SetupTimeout).C:
		return nil, fmt.Errorf("%w: it has yet to end this client's abandoned sessions", session.ErrNoReply)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	p := s.pool
	conn, err := p.cfg.Dialer.Dial(ctx, p.timeout(role, 2*s.keep), p.cfg.Notified)
	if err == nil && conn.ReadOnly && !s.control {
		conn.Close()
		conn, err = nil, wire.ErrReadOnly
	}
	if err != nil {
		<-places
	}
	return conn, err
}

// Gone is closed when the connection has ended and the server has certainly freed its locks.
func (s *Member) Gone() <-chan struct{} { return s.gone }

// run looks after a session until the server has ended it.
func (s *Member) run(ctx context.Context) {
	for open := true; open; {
		select {
		case <-s.check.C:
			open = s.maintain()
		case <-s.Done():
			open = false
		case <-ctx.Done():
			open = false
		}
	}
	s.pool.mu.Lock()
	s.remove()
	inUse := s.slots > 0 || s.Delay() > 0 && !s.control
	s.pool.mu.Unlock()
	if s.Delay() > stallTimeout {
		s.Abort(session.ErrNoReply)
		s.pool.probeIdle()
	}
	s.Close()
	s.pool.cfg.Ended(s)
	if !inUse || s.Exited() || s.awaitExit(ctx) {
		close(s.gone)
	}
}

// maintain reports whether the session should stay open. Only a lock's owner may keep a session in
// use alive, so maintain sends it nothing but a change of updateListen.
func (s *Member) maintain() bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	next, idle := checkInterval, time.Since(s.lastUsed)
	switch {
	case s.held == 0 && s.Delay() > stallTimeout, s.slots == 0 && idle > s.keep:
		s.remove()
		return false
	case s.held > 0:
		if young := ListenDelay - time.Since(s.heldSince); young > 0 {
			next = young
		}
		s.updateListen()
	case s.slots > 0:
	case s.shortest >= 2*s.keep:
		s.updateListen()
	case idle >= s.shortest/3: // the last lock's TTL would soon end the session
		s.shortest = 2 * s.keep
		s.Send(s.SQL.SetTimeout(s.pool.timeout("idle", s.shortest)))
	default:
		next = min(next, s.shortest/3-idle)
	}
	s.check.Reset(next)
	return true
}

// awaitExit polls until the server has freed the session's locks. It returns false if ctx ends.
func (s *Member) awaitExit(ctx context.Context) bool {
	sql := s.SQL.Terminate(s.ServerPID)
	if s.Pooled() { // the pooler may give the process to the application at any moment
		sql = s.SQL.Find()
	}
	for delay := 5 * time.Millisecond; ; delay = min(delay+delay/4, checkInterval) {
		if rows, err := s.pool.Query(ctx, sql); err == nil && len(rows) == 0 {
			return true
		}
		s.check.Reset(delay)
		select {
		case <-s.check.C:
		case <-ctx.Done():
			return false
		}
	}
}

// prepare readies the session to issue tokens.
func (s *Member) prepare(ctx context.Context) error {
	if err := s.dialed.wait(ctx); err != nil {
		return err
	}
	sequence, err := s.pool.cfg.Tokens.Prepare(ctx, s.Session)
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	if err != nil {
		s.prepared = nil
		return err
	}
	s.sequence = sequence
	return nil
}

// The methods below require pool.mu.

func (s *Member) remove() {
	s.removed = true
	s.stopWaiting()
	s.pool.members = slices.DeleteFunc(s.pool.members, func(other *Member) bool { return other == s })
}

func (s *Member) alive() bool { return !s.removed && (s.Session == nil || s.Err() == nil) }

func (s *Member) shared() bool { return s.slots > 0 && s.waiter == nil && s.alive() }

// updateListen makes the session listen for break requests if it holds enough locks or has held
// one for ListenDelay, and otherwise stop. Every NOTIFY in the database wakes every listening session.
func (s *Member) updateListen() {
	from := s.pool.cfg.ListenFrom
	lasting := s.held > 0 && time.Since(s.heldSince) >= ListenDelay
	if want := from > 0 && (s.held >= from || lasting); want != s.listening {
		s.listening = want
		s.Send(s.SQL.Listen(want)) // if it fails, Break terminates the session instead
	}
}

// spread returns the ratio of the longest TTL to the shortest if a lock with ttl joined.
func (s *Member) spread(ttl time.Duration) float64 {
	shortest, longest := ttl, ttl
	for need := range s.needs {
		shortest, longest = min(shortest, need.TTL), max(longest, need.TTL)
	}
	return float64(longest) / float64(shortest)
}

// cost ranks a shared session for one more lock. Up to maxSpread is a good fit.
func (s *Member) cost(need Need) float64 {
	cost := s.spread(need.TTL)
	for other := range s.needs {
		if other.NoExtend != need.NoExtend { // heartbeats would restart the other lock's timeout
			cost *= 2
			break
		}
	}
	if s.Session != nil && s.Delay() > stallTimeout {
		cost *= 1000
	}
	return cost
}

// add returns a slot that is ready when the session can issue tokens.
func (s *Member) add(need Need) *Slot {
	if s.prepared == nil {
		s.prepared = s.pool.start(s.prepare)
	}
	return s.newSlot(need, s.prepared)
}

func (s *Member) newSlot(need Need, ready *task) *Slot {
	s.needs[need]++
	s.slots++
	return &Slot{Member: s, need: need, ready: ready}
}
