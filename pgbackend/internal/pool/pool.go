// Package pool shares a bounded number of sessions among locks and waiters.
//
// A session is idle, is shared by locks with similar TTLs, or belongs to one waiter. One more
// session, the control session, holds nothing and serves to inspect, cancel and terminate.
package pool

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/pgbackend/internal/query"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/token"
	"github.com/locker/locker/pgbackend/internal/wire"
)

const (
	// maxSpread is the ratio of longest to shortest TTL up to which locks share a session freely.
	maxSpread = 1.25
	// warnSpread is the ratio above which locks that have to share a session are worth a warning.
	warnSpread = 2
	// maxAttempts limits a session's attempts in flight, abandoned ones included. It bounds the
	// work that a stall leaves behind, and that a renewal has to wait for.
	maxAttempts = 128
)

// Config configures a Pool.
type Config struct {
	Dialer  *session.Dialer
	Tokens  *token.Source
	Holders int // the maximum number of sessions that hold locks
	Waiters int // the maximum number of sessions that wait
	Records int // the maximum number of sessions for Exec; with 0, it shares the waiters' sessions
	// ListenFrom is the number of locks from which a session listens for break requests without
	// waiting for ListenDelay. With 0, it never listens.
	ListenFrom int
	Name       string // names the process in application_name
	Logger     *slog.Logger

	// Ended is called when a session's connection has ended.
	Ended func(*Member)
	// Notified is called for each notification, and must not block.
	Notified func(payload string)
}

// Pool is a set of sessions. It is safe for concurrent use.
type Pool struct {
	cfg      Config
	gate     *backend.Gate
	clock    clock.Clock
	waiters  chan struct{} // a semaphore of size cfg.Waiters
	records  chan struct{} // a semaphore of size cfg.Records, or else waiters
	places   chan struct{} // a semaphore for members, held until the server has ended the session
	warnOnce sync.Once

	mu       sync.Mutex // also guards Member and Reservation
	members  []*Member
	control  *Member
	spares   []*session.Session // oldest first; see spare.go
	queued   int                // the number of callers blocked on waiters
	nextDial time.Time          // connecting pauses until then after a failure

	server     *wire.Reply        // identifies the server of the latest new session
	revived    []*session.Session // spares that have been used; see revived.go
	login      *task              // the latest call of checkLogin, or nil
	loginEnded time.Time          // zero while that is running
}

// New returns an empty Pool.
func New(cfg Config) *Pool {
	p := &Pool{
		cfg:     cfg,
		gate:    backend.NewGate(),
		clock:   clock.System(),
		waiters: make(chan struct{}, cfg.Waiters),
		records: make(chan struct{}, cfg.Records),
		places:  make(chan struct{}, cfg.Holders+cfg.Waiters+cfg.Records),
	}
	if cfg.Records == 0 {
		p.records = p.waiters
	}
	return p
}

// Close ends all sessions and waits for the Pool's goroutines.
func (p *Pool) Close() {
	p.gate.Close()
	p.gate.Wait()
	for spare := p.takeSpare(); spare != nil; spare = p.takeSpare() {
		spare.Close()
	}
	p.cfg.Dialer.Wait()
}

// Need describes the lock that a reservation is for.
type Need struct {
	TTL      time.Duration
	NoExtend bool
}

// Reserve returns a reservation on a shared session, once that has room for another attempt. It picks
// prefer, which may be nil, if that fits.
func (p *Pool) Reserve(ctx context.Context, need Need, prefer *Member) (*Reservation, error) {
	if err := p.checkRevived(ctx); err != nil {
		return nil, err
	}
	p.mu.Lock()
	reservation := p.pick(need, prefer).add(need)
	p.mu.Unlock()
	return reservation, reservation.await(ctx)
}

// pick chooses the session for a lock. It requires p.mu.
func (p *Pool) pick(need Need, prefer *Member) *Member {
	available := prefer != nil && prefer.shared()
	if available && prefer.cost(need) <= maxSpread {
		return prefer
	}
	s, cost := p.closest(need)
	switch {
	case cost <= maxSpread:
		return s
	case s == nil || p.holders() < p.cfg.Holders:
		return p.vacant("hold")
	}
	if s.spread(need.TTL) > warnSpread {
		p.warnOnce.Do(func() {
			p.gate.Go(func(ctx context.Context) {
				p.cfg.Logger.WarnContext(ctx, "locks with very different TTLs share a PostgreSQL session, "+
					"and all expire with the longest TTL if this process hangs: raise max_conns")
			})
		})
	}
	return s
}

// closest returns the shared session with the lowest cost, if any. It requires p.mu.
func (p *Pool) closest(need Need) (best *Member, cost float64) {
	cost = math.Inf(1)
	for _, s := range p.members {
		if !s.shared() {
			continue
		}
		if c := s.cost(need); c < cost {
			best = s
			cost = c
		}
	}
	return best, cost
}

// holders counts the sessions that hold locks or may be promoted to. It requires p.mu.
func (p *Pool) holders() (n int) {
	for _, s := range p.members {
		promotable := s.waiter != nil && s.waiter.Promotable
		if s.shared() || promotable {
			n++
		}
	}
	return n
}

// vacant returns an idle session or opens one. Its callers limit the sessions of each role,
// which bounds the total. It requires p.mu.
func (p *Pool) vacant(role string) *Member {
	for _, s := range p.members {
		if s.reservations == 0 && s.alive() {
			return s
		}
	}
	s := p.open(role)
	p.members = append(p.members, s)
	return s
}

// ReserveWaiter returns a reservation that has a session to itself, and the number of callers that are
// still queued for one. Callers are served in order.
func (p *Pool) ReserveWaiter(ctx context.Context, need Need) (_ *Reservation, queued int, err error) {
	if err := p.awaitWaiterPlace(ctx); err != nil {
		return nil, 0, err
	}
	if err := p.checkRevived(ctx); err != nil {
		<-p.waiters
		return nil, 0, err
	}
	p.mu.Lock()
	// Promoted waiters may take about half of the holder sessions. The rest are for other TTLs.
	promotable := p.cfg.Holders > 1 && 2*p.holders() < p.cfg.Holders
	reservation := p.vacant("wait").add(need)
	reservation.Promotable = promotable
	reservation.monopolize(p.waiters)
	queued = p.queued
	p.mu.Unlock()
	return reservation, queued, reservation.await(ctx)
}

// Queued returns the number of callers that wait for a waiter's session.
func (p *Pool) Queued() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.queued
}

// awaitWaiterPlace takes a place in p.waiters, which the session's stopWaiting returns.
func (p *Pool) awaitWaiterPlace(ctx context.Context) (err error) {
	p.mu.Lock()
	p.queued++
	p.mu.Unlock()
	select {
	case p.waiters <- struct{}{}:
	case <-ctx.Done():
		err = ctx.Err()
	}
	p.mu.Lock()
	p.queued--
	p.mu.Unlock()
	return err
}

// awaitRecordPlace takes a place in p.records. If that is p.waiters, the caller counts as queued, so
// that a writer that waits for readers gives up its session.
func (p *Pool) awaitRecordPlace(ctx context.Context) error {
	if p.cfg.Records == 0 {
		return p.awaitWaiterPlace(ctx)
	}
	select {
	case p.records <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Exec runs an idempotent statement that may block. Like a waiter, it has a session to itself until
// the reply, even if ctx ends first. The session need not be able to issue tokens.
func (p *Pool) Exec(ctx context.Context, sql string) ([]wire.Row, error) {
	var stale StaleSessions
	for {
		rows, err := p.execOnce(ctx, sql)
		again := stale.Repeat(p, err)
		if !again {
			return rows, err
		}
	}
}

func (p *Pool) execOnce(ctx context.Context, sql string) ([]wire.Row, error) {
	if err := p.awaitRecordPlace(ctx); err != nil {
		return nil, err
	}
	if err := p.checkRevived(ctx); err != nil {
		<-p.records
		return nil, err
	}
	p.mu.Lock()
	s := p.vacant("record")
	reservation := s.newReservation(Need{}, s.dialed)
	reservation.monopolize(p.records)
	p.mu.Unlock()
	if err := reservation.await(ctx); err != nil {
		return nil, err
	}
	reply := reservation.Send(sql)
	freed := p.start(func(ctx context.Context) error {
		defer reservation.Free()
		return reply.Wait(ctx)
	})
	if err := freed.wait(ctx); err != nil { // so that the caller's next call can reuse the session
		return nil, err
	}
	return reply.Rows(ctx)
}

// Control returns the control session, and opens it if necessary.
func (p *Pool) Control(ctx context.Context) (*session.Session, error) {
	if err := p.checkRevived(ctx); err != nil {
		return nil, err
	}
	p.mu.Lock()
	if p.control == nil || !p.control.alive() {
		p.control = p.open("control")
	}
	s := p.control
	readOnly := s.Session != nil && s.ReadOnly
	if !readOnly { // else it soon closes, and the next looks for the primary
		s.lastUsed = time.Now()
	}
	p.mu.Unlock()
	if err := s.dialed.wait(ctx); err != nil {
		return nil, err
	}
	return s.Session, nil
}

// Query runs an idempotent statement on the control session. It tries a second session if the
// first turns out to have ended.
func (p *Pool) Query(ctx context.Context, sql string) (rows []wire.Row, err error) {
	for range 2 {
		var s *session.Session
		s, err = p.Control(ctx)
		if err != nil {
			break
		}
		rows, err = s.Send(sql).Rows(ctx)
		if !errors.Is(err, wire.ErrEnded) {
			break
		}
	}
	return rows, err
}

// timeout pairs an idle timeout with its label, from which Inspect reads the role and the TTL.
func (p *Pool) timeout(role string, idle time.Duration) query.Timeout {
	const maxLabel = 63
	label := fmt.Sprintf("locker %s %dms %s", role, idle.Milliseconds(), p.cfg.Name)
	return query.Timeout{Idle: idle, Label: label[:min(len(label), maxLabel)]}
}

// task is background work that several callers wait for.
type task struct {
	done chan struct{}
	err  error
}

func (p *Pool) start(work func(context.Context) error) *task {
	t := &task{done: make(chan struct{})}
	finish := func(err error) {
		t.err = err
		close(t.done)
	}
	started := p.gate.Go(func(ctx context.Context) { finish(work(ctx)) })
	if !started {
		finish(locker.ErrClosed)
	}
	return t
}

func (t *task) wait(ctx context.Context) error {
	select {
	case <-t.done:
		return t.err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// DialError is a failure to open a session, as opposed to the failure of an open one.
type DialError struct{ Err error }

// Error puts a connection failure on one line, without the user and database.
func (e DialError) Error() string {
	if connect, ok := errors.AsType[*pgconn.ConnectError](e.Err); ok {
		attempts := slices.Compact(strings.Split(connect.Unwrap().Error(), "\n")) // with and without TLS, they can fail alike
		return "cannot connect: " + strings.Join(attempts, "; ")
	}
	return e.Err.Error()
}

// Unwrap returns Err.
func (e DialError) Unwrap() error { return e.Err }
