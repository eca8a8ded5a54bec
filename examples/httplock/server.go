package httplock

import (
	"context"
	"encoding/json"
	"net/http"
	"sync"
	"time"
)

// The outcomes of a request. They are not HTTP statuses, because a status from a proxy must not be
// mistaken for a lost lock.
const (
	done      = "done"      // the request succeeded
	held      = "held"      // another request holds the key
	lost      = "lost"      // this request no longer holds the key
	withdrawn = "withdrawn" // this request has already finished
)

// call is the body of every request.
type call struct {
	Key, ID string
	Holder  string        `json:",omitempty"`
	Token   uint64        `json:",omitempty"` // zero in a clean-up
	TTL     time.Duration `json:",omitempty"` // of a lease, or the limit of a wait
}

// answer is the body of every response.
type answer struct {
	Outcome   string
	Token     uint64        `json:",omitempty"` // of a grant
	Holder    string        `json:",omitempty"` // who holds the key
	Remaining time.Duration `json:",omitempty"` // until the lease expires
}

// remembered is how long a finished request's ID is kept, so that a repeated release succeeds and a
// delayed acquire is refused.
const remembered = 15 * time.Second

// Server is an in-memory lock server. Each lock has its own timer, which restarts when the server
// handles a request to acquire or extend it.
type Server struct {
	mux http.ServeMux

	mu    sync.Mutex
	token uint64           // the last one granted
	locks map[string]*lock // held locks by key
	over  map[string]bool  // IDs of finished requests; true if the client ended them
}

// lock is one grant.
type lock struct {
	id, holder string
	token      uint64
	until      time.Time
	timer      *time.Timer
	freed      chan struct{} // closed when the key is free again
}

// NewServer returns a server with no locks.
func NewServer() *Server {
	s := &Server{locks: make(map[string]*lock), over: make(map[string]bool)}
	s.handle("POST /acquire", s.acquire)
	s.handle("POST /extend", s.extend)
	s.handle("POST /release", s.release)
	s.mux.HandleFunc("POST /wait", s.wait)
	return s
}

// ServeHTTP implements [http.Handler].
func (s *Server) ServeHTTP(w http.ResponseWriter, r *http.Request) { s.mux.ServeHTTP(w, r) }

// handle serves one atomic step, which receives the current lock or nil.
func (s *Server) handle(pattern string, step func(call, *lock) answer) {
	s.mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
		if c, ok := read(w, r); ok {
			s.mu.Lock()
			a := step(c, s.live(c.Key))
			s.mu.Unlock()
			write(w, a)
		}
	})
}

// acquire grants a free key. A repeated request keeps its token and resets the timer, because the
// client counts the TTL from its latest request.
func (s *Server) acquire(c call, l *lock) answer {
	if _, ok := s.over[c.ID]; ok {
		return answer{Outcome: withdrawn}
	}
	if l == nil {
		// Tokens follow the clock, so they keep increasing after a restart.
		s.token = max(s.token+1, uint64(time.Now().UnixMicro()))
		l = &lock{id: c.ID, holder: c.Holder, token: s.token, freed: make(chan struct{})}
		l.timer = time.AfterFunc(c.TTL, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.live(c.Key)
		})
		s.locks[c.Key] = l
	}
	if l.id != c.ID {
		return answer{Outcome: held, Holder: l.holder, Remaining: time.Until(l.until)}
	}
	l.keep(c.TTL)
	return answer{Outcome: done, Token: l.token}
}

// extend gives a grant that still holds its key a fresh TTL.
func (s *Server) extend(c call, l *lock) answer {
	if l == nil || l.id != c.ID {
		return answer{Outcome: lost}
	}
	l.keep(c.TTL)
	return answer{Outcome: done}
}

// release frees the key if the request holds it. A clean-up has no token, and also stops an acquire
// that is still in flight.
func (s *Server) release(c call, l *lock) answer {
	switch {
	case l != nil && l.id == c.ID:
		s.free(c.Key, l, true)
	case c.Token == 0:
		s.end(c.ID, true)
	case !s.over[c.ID]:
		return answer{Outcome: lost}
	}
	return answer{Outcome: done}
}

// wait replies when the key is free or the time is up. It grants nothing, so a dead waiter gets no lock.
func (s *Server) wait(w http.ResponseWriter, r *http.Request) {
	c, ok := read(w, r)
	if !ok {
		return
	}
	ctx, cancel := context.WithTimeout(r.Context(), c.TTL)
	defer cancel()
	s.mu.Lock()
	l := s.live(c.Key)
	s.mu.Unlock()
	if l != nil {
		select {
		case <-l.freed:
		case <-ctx.Done():
		}
	}
	write(w, answer{Outcome: done})
}

// keep lets the lock live for at least ttl from now. A delayed request must not shorten the lease.
// A ttl of zero, which no lease has, revokes the lock.
func (l *lock) keep(ttl time.Duration) {
	if until := time.Now().Add(ttl); until.After(l.until) || ttl == 0 {
		l.until = until
		l.timer.Reset(ttl)
	}
}

// live returns the held lock, or nil. It frees a lock that has expired.
func (s *Server) live(key string) *lock {
	l := s.locks[key]
	if l != nil && !time.Now().Before(l.until) {
		s.free(key, l, false)
		return nil
	}
	return l
}

// free ends a grant and wakes the waiters.
func (s *Server) free(key string, l *lock, released bool) {
	l.timer.Stop()
	delete(s.locks, key)
	close(l.freed)
	s.end(l.id, released)
}

// end records that a request has finished.
func (s *Server) end(id string, released bool) {
	if _, known := s.over[id]; !known {
		time.AfterFunc(remembered, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			delete(s.over, id)
		})
	}
	s.over[id] = s.over[id] || released
}

func read(w http.ResponseWriter, r *http.Request) (c call, ok bool) {
	if err := json.NewDecoder(http.MaxBytesReader(w, r.Body, 64<<10)).Decode(&c); err != nil {
		http.Error(w, "the body is not a call in JSON", http.StatusBadRequest)
		return c, false
	}
	return c, true
}

func write(w http.ResponseWriter, a answer) {
	w.Header().Set("Content-Type", "application/json")
	_ = json.NewEncoder(w).Encode(a) // fails only if the client is gone
}
