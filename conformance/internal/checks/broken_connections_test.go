package checks

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

// sessionBug is a mistake of a backend that has a connection for each lease.
type sessionBug string

const (
	correctSessions   sessionBug = "no bug"
	timesOutAndTells  sessionBug = "a read timeout calls Lost, which is no bug"
	timesOutInSilence sessionBug = "a read timeout closes the session"
	killsAnySession   sessionBug = "a stale release ends the session with its ID"
	killsOnSameKey    sessionBug = "a stale release ends the session with its ID and key"
	killsOnExtend     sessionBug = "a stale renewal ends the session with its ID"
	assumesRelease    sessionBug = "a release on a closed session succeeds"
	floodsSessions    sessionBug = "each session resends its renewals"
)

var plantedSessionBugs = []struct {
	bug   sessionBug
	check string
	class Class
	want  string
}{
	{timesOutInSilence, "slow-renewal", Exclusion, "Request.Lost was not called"},
	{killsAnySession, "stale-after-restart", Exclusion, "do the IDs of sessions repeat"},
	{killsOnSameKey, "stale-after-restart", Exclusion, "do the IDs of sessions repeat"},
	{killsOnExtend, "stale-after-restart", Exclusion, "do the IDs of sessions repeat"},
	{assumesRelease, "release-after-break", Hygiene, "returned <nil>, want ErrLost"},
	{floodsSessions, "load-stall", Hygiene, "the stall caused"},
}

// sessionTable numbers the sessions of a mortal server, from zero again after each restart.
type sessionTable struct {
	mu     sync.Mutex
	leases []locker.Lease // by session ID
	ids    map[string]int // by request ID; this is the clients' knowledge, so it survives a restart
}

func (s *sessionTable) add(lease locker.Lease) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ids[lease.ID] = len(s.leases)
	s.leases = append(s.leases, lease)
}

func (s *sessionTable) restart() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.leases = nil
}

// occupant returns the lease of the session that now has the ID which the given lease's session had.
func (s *sessionTable) occupant(lease locker.Lease) locker.Lease {
	s.mu.Lock()
	defer s.mu.Unlock()
	if id, ok := s.ids[lease.ID]; ok && id < len(s.leases) {
		return s.leases[id]
	}
	return locker.Lease{}
}

// sessionLocker has a connection for each lease.
type sessionLocker struct {
	locker.Locker
	bug   sessionBug
	table *sessionTable
	net   *Network

	conns     sync.Map // net.Conn by request ID
	callbacks sync.Map // Request.Lost by request ID
	foundLost leases   // by an Extend
}

func (l *sessionLocker) Unwrap() locker.Locker { return l.Locker }

func (l *sessionLocker) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if req.Lost != nil {
		l.callbacks.Store(req.ID, req.Lost)
	}
	req.Lost = nil // the server reports nothing
	lease, err := l.Locker.Acquire(ctx, req)
	if err != nil {
		return lease, err
	}
	l.table.add(lease)
	here, _ := net.Pipe()
	conn, err := l.net.Connect(here)
	if err == nil {
		l.conns.Store(req.ID, conn)
	}
	return lease, err
}

func (l *sessionLocker) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	const readTimeout = 10 * time.Second
	if l.bug == timesOutInSilence || l.bug == timesOutAndTells {
		defer time.AfterFunc(readTimeout, func() { l.timeOut(lease) }).Stop()
	}
	fresh, err := l.Locker.Extend(ctx, lease)
	if errors.Is(err, locker.ErrLost) {
		l.foundLost.put(lease.ID, lease)
		if l.bug == killsOnExtend {
			l.kill(l.table.occupant(lease))
		}
	}
	return fresh, err
}

func (l *sessionLocker) Release(ctx context.Context, lease locker.Lease) error {
	err := l.Locker.Release(ctx, lease)
	if !errors.Is(err, locker.ErrLost) {
		return err
	}
	occupant := l.table.occupant(lease)
	_, foundLost := l.foundLost.get(lease.ID)
	switch {
	case l.bug == killsAnySession, l.bug == killsOnSameKey && occupant.Key == lease.Key:
		l.kill(occupant)
	case l.bug == assumesRelease && !foundLost && remaining(lease) > 0:
		return nil
	}
	return err
}

func (l *sessionLocker) Close() error {
	for _, conn := range l.conns.Range {
		_ = conn.(net.Conn).Close()
	}
	return l.Locker.Close()
}

func (l *sessionLocker) timeOut(lease locker.Lease) {
	if lost, ok := l.callbacks.Load(lease.ID); ok && l.bug == timesOutAndTells {
		lost.(func(locker.Reason))(locker.ReasonDisconnected)
	}
	l.kill(lease)
}

// kill ends the session of a lease, if it still exists.
func (l *sessionLocker) kill(lease locker.Lease) {
	server, _ := locker.As[locker.Breaker](l.Locker)
	_ = server.Break(context.Background(), locker.Holding{Key: lease.Key, Token: lease.Token})
}

func sessionHarness(t *testing.T, bug sessionBug) Harness {
	t.Helper()
	inner := faultyLocker{promises: func(caps *locker.Capabilities) { freesOnDisconnect(caps); noLossReport(caps) }}
	if bug == floodsSessions {
		inner.client = always(resendsRenewals)
	}
	h := inner.harness(t)
	table := &sessionTable{leases: make([]locker.Lease, 1000), ids: make(map[string]int)} // it has run for a while
	open, crash := h.Open, h.Server.Crash
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return &sessionLocker{Locker: l, bug: bug, table: table, net: net}, err
	}
	h.Server = Server{Crash: func(ctx context.Context) error {
		table.restart()
		return crash(ctx)
	}}
	return h
}

func runNamed(t *testing.T, h Harness, check string) Result {
	t.Helper()
	return newTestSuite(t, h).run(t.Context(), checksNamed(t, check)[0])
}

func TestPlantedSessionBugsAreCaught(t *testing.T) {
	for _, planted := range plantedSessionBugs {
		t.Run(string(planted.bug), func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := runNamed(t, sessionHarness(t, planted.bug), planted.check)
				saw(t, r, Failed, "["+planted.class.String()+"]", planted.want)
			})
		})
	}
}

func TestCorrectSessionsPass(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		for _, check := range []string{"slow-renewal", "stale-after-restart", "release-after-break"} {
			saw(t, runNamed(t, sessionHarness(t, correctSessions), check), Passed)
		}
		saw(t, runNamed(t, sessionHarness(t, correctSessions), "load-stall"), Passed, "locks are stalled", "the recovery")
		saw(t, runNamed(t, sessionHarness(t, timesOutAndTells), "slow-renewal"), Passed, "gave up the lease")
	})
}

// withoutBreaker hides the optional interfaces of a harness's Lockers.
func withoutBreaker(h Harness) Harness {
	open := h.Open
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return struct{ locker.Locker }{l}, err
	}
	return h
}

// A harness that is strict about everything else must not fail for a hidden revocation.
func TestReleaseAfterBreakWarnsUnlessStrict(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := sessionHarness(t, assumesRelease)
		h.StrictLoad, h.StrictRoutine, h.StrictRelease = true, true, false
		for _, h := range []Harness{h, withoutBreaker(h)} {
			r := runNamed(t, h, "release-after-break")
			if saw(t, r, Passed, "Harness.StrictRelease"); !strings.Contains(r.Warning, "want ErrLost") {
				t.Errorf("the warning is %q", r.Warning)
			}
		}
	})
}

func TestExpireThatReleasesCausesNoWarning(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		server := newMortal(false)
		h := withoutBreaker(Harness{
			Open:   func(_ context.Context, net *Network) (locker.Locker, error) { return net.Wrap(server.connect()), nil },
			Expire: server.connect().Release,
		})
		saw(t, runNamed(t, h, "release-after-break"), Skipped, "takes Harness.Expire for a release")
	})
}
