package pool

import (
	"context"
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
	keepIdle      = 30 * time.Second       // how long an idle session stays open
	keepControl   = 5 * time.Minute        // the same for the control session
)

// Session is a member of a Pool.
type Session struct {
	*session.Session // nil until dialed

	pool   *Pool
	keep   time.Duration // how long it may be idle; the server allows twice that
	dialed *task
	check  *time.Timer
	gone   chan struct{}

	prepared *task // nil if the token source must be prepared (again)
	sequence int64 // the result of prepared
	needs    map[Need]int
	slots    int
	held     int   // the number of slots with a valid lease
	waiter   *Slot // the slot that has the session to itself
	removed  bool
	lastUsed time.Time
	shortest time.Duration // a lower bound on the server's idle timeout
	ping     *wire.Reply   // the latest heartbeat
	pingSent clock.Reading
}

// open starts to connect a session. It requires p.mu.
func (p *Pool) open(role string) *Session {
	s := &Session{
		pool: p, keep: keepIdle, check: time.NewTimer(checkInterval),
		gone: make(chan struct{}), needs: make(map[Need]int),
	}
	if role == "control" {
		s.keep = keepControl
	}
	s.shortest = 2 * s.keep
	s.dialed = p.start(func(ctx context.Context) error {
		conn, err := p.cfg.Dialer.Dial(ctx, p.timeout(role, 2*s.keep), func(payload string) {
			p.cfg.Notified(s, payload)
		})
		p.mu.Lock()
		if s.Session = conn; err != nil {
			s.remove()
			err = DialError{err}
		}
		p.mu.Unlock()
		if err == nil && !p.gate.Go(s.run) {
			conn.Close()
			return locker.ErrClosed
		}
		return err
	})
	return s
}

// Gone is closed when the connection has ended and the server has certainly freed its locks.
func (s *Session) Gone() <-chan struct{} { return s.gone }

// run looks after a session until it has ended.
func (s *Session) run(ctx context.Context) {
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
	inUse := s.slots > 0
	s.pool.mu.Unlock()
	if s.Delay() > stallTimeout {
		s.Abort(session.ErrNoReply)
	}
	s.Close()
	s.pool.cfg.Ended(s)
	if !inUse || s.Exited() || s.awaitExit(ctx) {
		close(s.gone)
	}
}

// maintain reports whether the session should stay open. It never sends anything on a session in
// use: only a lock's owner may keep that alive.
func (s *Session) maintain() bool {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	next, idle := checkInterval, time.Since(s.lastUsed)
	switch {
	case s.held == 0 && s.Delay() > stallTimeout, s.slots == 0 && idle > s.keep:
		s.remove()
		return false
	case s.slots > 0 || s.shortest == 2*s.keep:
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
func (s *Session) awaitExit(ctx context.Context) bool {
	sql := s.SQL.Terminate()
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
func (s *Session) prepare(ctx context.Context) error {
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

func (s *Session) remove() {
	s.removed = true
	s.stopWaiting()
	s.pool.sessions = slices.DeleteFunc(s.pool.sessions, func(other *Session) bool { return other == s })
}

func (s *Session) alive() bool { return !s.removed && (s.Session == nil || s.Err() == nil) }

func (s *Session) shared() bool { return s.slots > 0 && s.waiter == nil && s.alive() }

// spread returns the ratio of the longest TTL to the shortest if a lock with ttl joined.
func (s *Session) spread(ttl time.Duration) float64 {
	shortest, longest := ttl, ttl
	for need := range s.needs {
		shortest, longest = min(shortest, need.TTL), max(longest, need.TTL)
	}
	return float64(longest) / float64(shortest)
}

// cost ranks a shared session for one more lock. Up to maxSpread is a good fit.
func (s *Session) cost(need Need) float64 {
	cost := s.spread(need.TTL)
	for other := range s.needs {
		if other.NoExtend != need.NoExtend { // heartbeats would restart the other lock's timeout
			cost *= 2
			break
		}
	}
	if time.Since(s.pool.refused) > refusedFor {
		cost += float64(s.slots / crowded)
	}
	if s.Session != nil && s.Delay() > stallTimeout {
		cost *= 1000
	}
	return cost
}

func (s *Session) add(need Need) *Slot {
	s.needs[need]++
	s.slots++
	if s.prepared == nil {
		s.prepared = s.pool.start(s.prepare)
	}
	return &Slot{Session: s, need: need, ready: s.prepared}
}
