package routine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/jackc/pgx/v5/stdlib"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/sqlbackend"
)

// TestEventsInGroups plays the events on PostgreSQL tables while more callers than connections take
// locks, so that the statements that meet an event are shared.
func TestEventsInGroups(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var both sync.WaitGroup // the cases mostly wait
	both.Go(func() { t.Run("direct", func(t *testing.T) { playAllInGroups(t, false) }) })
	both.Go(func() { t.Run("pgbouncer", func(t *testing.T) { playAllInGroups(t, true) }) })
	both.Wait()
}

// startSmallPools returns a deployment whose URL allows one statement at a time.
func startSmallPools(t *testing.T, behindPooler bool) (*deployment, *servertest.Server) {
	t.Helper()
	p := startPostgres(t, false)
	d, driverURL := p.deployment, p.url
	options := []stdlib.OptionOpenDB{stdlib.OptionBeforeConnect(p.logIn)}
	if behindPooler {
		pooler := servertest.PgBouncer(t, p.server, "transaction", "max_client_conn = 1000")
		d = &deployment{outlastsPause: true, url: pooler.URL, reload: p.reload}
		driverURL = pooler.URL + "&default_query_exec_mode=exec"
		options = nil
	}
	d.url = tableURL(d.url) + "&max_conns=2"
	d.block = lockRow(p.admin, "$1")
	d.onOwnClient = func(t *testing.T, dial dialFunc) (ownClient, error) {
		t.Helper()
		return onDB(t, stdlib.OpenDB(*pgxConfig(t, driverURL, dial), options...), sqlbackend.Postgres)
	}
	d.openRival(t) // creates the table
	servertest.Must(t, servertest.RecordGroups(t.Context(), p.server))
	return d, p.server
}

func playAllInGroups(t *testing.T, behindPooler bool) {
	d, server := startSmallPools(t, behindPooler)
	playWith(t, d, events, func(t *testing.T, subj subject, e event, a action) error {
		return playInGroups(t, subj, e, a, server)
	})
}

// playInGroups causes an event once, and returns the calls that failed.
func playInGroups(t *testing.T, subj subject, e event, a action, server *servertest.Server) error {
	t.Helper()
	leave := takeTurn()
	defer leave()
	s := newScene(t, subj)
	held, err := s.holdTwo()
	if err != nil {
		return fmt.Errorf("before the event: %w", err)
	}
	callers := s.startCrowd()
	defer callers.stop() // if the test ends early
	callers.awaitProgress(t)
	a.play(s)
	if e.slow {
		leave()
	}
	callers.awaitProgress(t)
	callers.stop()
	return errors.Join(errors.Join(callers.errs[:]...), held.Release(s.ctx), servertest.VerifyGrouped(s.ctx, server, s.keys))
}

// crowdSize is several times the number of statements that a scene's backend has in flight.
const crowdSize = 16

// A crowd is callers that each take and release one new key after another.
type crowd struct {
	stop  func() // waits for the calls in progress
	calls [crowdSize]atomic.Int64
	errs  [crowdSize]error // the last of each caller; read it after stop
}

func (s *scene) startCrowd() *crowd {
	running, cancel := context.WithCancel(s.ctx)
	var callers sync.WaitGroup
	c := &crowd{stop: func() {
		cancel()
		callers.Wait()
	}}
	for i := range crowdSize {
		callers.Go(func() {
			for running.Err() == nil {
				if err := acquireFreeKey(s, s.keys+rand.Text(), func() {}); err != nil {
					c.errs[i] = err
				}
				c.calls[i].Add(1)
			}
		})
	}
	return c
}

// awaitProgress waits until each caller has finished its current call, and two more.
func (c *crowd) awaitProgress(t *testing.T) {
	t.Helper()
	var want [crowdSize]int64
	for i := range want {
		want[i] = c.calls[i].Load() + 3
	}
	for i := range want {
		servertest.Eventually(t, "every caller makes progress", func() bool { return c.calls[i].Load() >= want[i] })
	}
}
