package recipes_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// patience limits each wait of a scene. It exceeds the recipes' timeouts.
const patience = 30 * time.Second

const firstHost, secondHost = "first", "second"

// A step is a point at which the first host is stalled and then interrupted.
type step string

const (
	waiting    step = "waiting"    // for the lock, which is held
	uploaded   step = "uploaded"   // in the application, before the transaction
	connecting step = "connecting" // the pool is empty
	beginning  step = "beginning"  // this and the other statements have been sent, but have not arrived
	guarding   step = "guarding"
	reading    step = "reading"
	writing    step = "writing"
	working    step = "working" // in the application, after the last write
	committing step = "committing"
	committed  step = "committed" // before the release
)

// statements has the start of the statement that each of these steps sends.
var statements = map[step]string{
	beginning:  "begin",
	guarding:   "INSERT INTO locker_guards",
	reading:    selectPaid,
	writing:    insertPayment,
	committing: "commit",
}

type interruption string

const (
	callerHangsUp    interruption = "caller hangs up"
	signalArrives    interruption = "signal arrives" // and Shutdown's time runs out
	lockIsLost       interruption = "lock is lost"
	connectionBreaks interruption = "connection breaks"
	databaseFreezes  interruption = "database freezes" // until the work gives up; the caller has no deadline
	workFails        interruption = "work fails"
	workPanics       interruption = "work panics"
)

// cancels reports whether the interruption cancels the work's context.
func (how interruption) cancels() bool {
	return how == callerHangsUp || how == signalArrives || how == lockIsLost
}

// beforeCommit reports whether the transaction can still be rolled back.
func (at step) beforeCommit() bool { return at != committing && at != committed }

// interruptions returns those that can affect a host at the step.
func (at step) interruptions() []interruption {
	switch at {
	case waiting:
		return []interruption{callerHangsUp, signalArrives}
	case committed:
		return []interruption{callerHangsUp, signalArrives, lockIsLost}
	case connecting:
		return []interruption{callerHangsUp, signalArrives, lockIsLost, databaseFreezes}
	case uploaded, working: // a fault of the database would show only at the next step
		return []interruption{callerHangsUp, signalArrives, lockIsLost, workFails, workPanics}
	}
	return []interruption{callerHangsUp, signalArrives, lockIsLost, connectionBreaks, databaseFreezes}
}

// An event has happened once its context is done.
type event struct {
	context.Context
	fire context.CancelFunc
}

func newEvent() event {
	ctx, fire := context.WithCancel(context.Background())
	return event{ctx, fire}
}

// within reports whether either context is done in time.
func within(limit time.Duration, a, b context.Context) bool {
	select {
	case <-a.Done():
	case <-b.Done():
	case <-time.After(limit):
		return false
	}
	return true
}

// A scene interrupts the first host at one step. A second host then tries to pay the same order.
type scene struct {
	host    // the first
	t       *testing.T
	servers servers
	second  host
	at      step
	how     interruption

	stallOnce sync.Once       // a leader passes its steps again in the next term
	stalledIn context.Context // of the stalled statement or application code, if any
	sent      func() int64    // counts the stalled statement's packets, if there is one
	result    error           // of the first host's program, once it has ended

	reached, interrupted, lost, failed, recovered, ended event
}

func newScene(t *testing.T, servers servers, at step, how interruption) *scene {
	s := &scene{t: t, servers: servers, at: at, how: how}
	for _, e := range []*event{&s.reached, &s.interrupted, &s.lost, &s.failed, &s.recovered, &s.ended} {
		*e = newEvent()
	}
	key := rand.Text()
	s.host = host{name: firstHost, key: key, dir: t.TempDir(), reach: s.pause, markFailed: s.failed.fire, markRecovered: s.recovered.fire}
	s.connect(t, servers, s, locker.WithObserver(s.observe), locker.WithWaitEvents())
	s.second = host{name: secondHost, key: key, reach: func(context.Context, step) error { return nil }}
	s.second.connect(t, servers, nil)
	t.Cleanup(s.interrupted.fire)
	return s
}

// play runs the scene until both hosts and their transactions have ended.
func (s *scene) play(p program) error {
	ctx, hangUp := context.WithCancel(s.t.Context())
	defer hangUp()
	unblock := s.block()
	defer unblock()
	go s.run(ctx, p)
	s.awaitStep()
	s.interrupt(hangUp)
	if s.how.cancels() && s.at.beforeCommit() && s.stalledIn != nil {
		s.await("the work to be canceled", s.stalledIn)
	}
	s.interrupted.fire()

	secondEnded := newEvent()
	var secondErr error
	go func() {
		defer secondEnded.fire()
		secondErr = payUnderGuard(s.t.Context(), &s.second)
	}()

	// A blocked call must end by itself, and so must work on a frozen database.
	mustGiveUp := s.at == waiting || s.at == connecting || s.how == databaseFreezes
	if mustGiveUp && !within(patience, s.failed, s.ended) {
		return errHangs
	}
	unblock()
	if s.at == committing {
		s.letSecondHostOvertake(secondEnded)
	}
	s.network.Heal()
	s.stalled.Store(false)

	if !within(patience, s.ended, s.ended) {
		return errHangs
	}
	s.await("the second host", secondEnded)
	must(s.t, secondErr)
	s.awaitTransactions()
	return nil
}

// run is the first host's process.
func (s *scene) run(ctx context.Context, p program) {
	defer s.exit()
	defer s.ended.fire()
	defer func() {
		if value := recover(); value != nil {
			if value != workPanics {
				panic(value)
			}
			s.result = errors.New("panicked")
		}
	}()
	s.result = p(ctx, &s.host)
}

// exit frees the key as if the process had exited, and its lock had expired.
func (s *scene) exit() {
	if s.acquired != nil {
		_ = s.acquired.Release(context.Background())
	}
	_ = s.client.Close()
}

// block takes the lock or the connection, if the step is to wait for it.
func (s *scene) block() (unblock func()) {
	switch s.at {
	case waiting:
		lock, err := s.second.client.Acquire(s.t.Context(), s.key)
		must(s.t, err)
		return sync.OnceFunc(func() { must(s.t, lock.Release(s.t.Context())) })
	case connecting:
		conn, err := s.pool.Acquire(s.t.Context())
		must(s.t, err)
		return conn.Release
	}
	return func() {}
}

func (s *scene) interrupt(hangUp func()) {
	switch s.how {
	case callerHangsUp:
		hangUp()
	case signalArrives:
		expired, cancel := context.WithTimeout(s.t.Context(), 0)
		defer cancel()
		_ = s.client.Shutdown(expired) // reports that work is still running
	case lockIsLost:
		held, err := s.second.client.Inspect(s.t.Context(), s.key)
		must(s.t, err)
		must(s.t, s.second.client.Break(s.t.Context(), s.key, held.Token))
		s.await("the loss", s.lost)
	case connectionBreaks:
		s.network.Reset()
	case databaseFreezes:
		s.stalled.Store(true)
		s.network.Hang()
	}
}

// letSecondHostOvertake delays a commit that the driver has abandoned, until the second host has paid
// or waits in its guard. A commit that the driver keeps waiting for is delayed by a second.
func (s *scene) letSecondHostOvertake(secondEnded event) {
	if within(time.Second, s.stalledIn, s.ended) {
		s.awaitQuery("the second host has paid or waits", func() bool {
			return secondEnded.Err() != nil || s.isActive(&s.second, "wait_event_type = 'Lock'")
		})
	}
}

// pause stalls the application until the interruption, if it is at the scene's step.
func (s *scene) pause(ctx context.Context, at step) (err error) {
	if at != s.at {
		return nil
	}
	s.stallOnce.Do(func() {
		s.stalledIn = ctx
		s.reached.fire()
		<-s.interrupted.Done()
		switch s.how {
		case workFails:
			err = errHalfway
		case workPanics:
			panic(workPanics)
		}
	})
	return err
}

func (s *scene) observe(_ context.Context, e locker.Event) {
	switch {
	case e.Kind == locker.EventWait && s.at == waiting, e.Kind == locker.EventAcquire && s.at == connecting:
		s.reached.fire()
	case e.Kind == locker.EventLoss:
		s.lost.fire()
	}
}

// TraceQueryStart makes the network hold back the statement of the scene's step.
func (s *scene) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	if start, ok := statements[s.at]; ok && strings.HasPrefix(query.SQL, start) {
		s.stallOnce.Do(func() {
			s.stalledIn = ctx
			s.sent = s.network.Naming(start)
			s.stalled.Store(true)
			s.network.Hold()
			s.reached.fire()
		})
	}
	return ctx
}

// TraceQueryEnd stalls the first host after its commit.
func (s *scene) TraceQueryEnd(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryEndData) {
	if query.CommandTag.String() == "COMMIT" {
		_ = s.pause(ctx, committed) // the work cannot fail at this step
	}
}

func (s *scene) await(what string, e context.Context) {
	s.t.Helper()
	if !within(patience, e, e) {
		s.t.Fatal("timed out waiting for", what)
	}
}

// awaitStep waits until the first host is stalled.
func (s *scene) awaitStep() {
	s.await("the step", s.reached)
	if s.sent != nil {
		servertest.Eventually(s.t, "the statement is sent", func() bool { return s.sent() > 0 })
	}
}

// awaitTransactions waits until the first host can no longer change the data.
func (s *scene) awaitTransactions() {
	s.awaitQuery("the first host's transaction has ended", func() bool { return !s.isActive(&s.host, "xact_start IS NOT NULL") })
}

// awaitQuery polls slowly, because all scenes share the database.
func (s *scene) awaitQuery(what string, done func() bool) {
	s.t.Helper()
	tick := time.Tick(200 * time.Millisecond)
	for deadline := time.Now().Add(patience); !done(); <-tick {
		if time.Now().After(deadline) {
			s.t.Fatal("timed out waiting until", what)
		}
	}
}

// isActive reports whether a session of h meets a condition on pg_stat_activity.
func (s *scene) isActive(h *host, condition string) (active bool) {
	query := fmt.Sprintf("SELECT EXISTS (SELECT FROM pg_stat_activity WHERE application_name = $1 AND %s)", condition)
	must(s.t, s.servers.admin.QueryRow(s.t.Context(), query, h.session()).Scan(&active))
	return active
}

// payers returns the names of the hosts that have paid the order.
func (s *scene) payers() (names []string) {
	must(s.t, s.servers.admin.QueryRow(s.t.Context(), "SELECT array_agg(payer) FROM payments WHERE key = $1", s.key).Scan(&names))
	return names
}
