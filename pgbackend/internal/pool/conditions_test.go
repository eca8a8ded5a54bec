package pool

import (
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/pgbackend/internal/query"
)

var anHour = Need{TTL: time.Hour}

// Each check gets a new pool with one reservation.
func TestReservation(t *testing.T) {
	t.Parallel()
	config, err := pgx.ParseConfig(servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL)
	servertest.Must(t, err)
	for name, check := range map[string]func(*testing.T, *Reservation){
		"waiter":    waiterHasItsOwnSession,
		"idle":      sessionInUseIsNotIdle,
		"silent":    silentSessionKeepsItsLease,
		"heartbeat": heartbeatCountsFromItsSend,
	} {
		t.Run(name, func(t *testing.T) {
			r, err := newPool(t, config).Reserve(t.Context(), anHour, nil)
			servertest.Must(t, err)
			check(t, r)
		})
	}
}

// A wait shortens the idle timeout, and the server would grant it a key that its session holds.
func waiterHasItsOwnSession(t *testing.T, r *Reservation) {
	waiter, _, err := r.pool.ReserveWaiter(t.Context(), anHour)
	servertest.Must(t, err)
	if waiter.Member == r.Member {
		t.Fatal("a waiter got a session that is in use")
	}
	r.Free()
	for _, prefer := range []*Member{nil, waiter.Member} {
		lock, err := r.pool.Reserve(t.Context(), anHour, prefer)
		servertest.Must(t, err)
		if lock.Member == waiter.Member {
			t.Fatal("a lock got a waiter's session")
		}
	}
}

// The server has granted the key, but the lease has not started yet.
func sessionInUseIsNotIdle(t *testing.T, r *Reservation) {
	servertest.Must(t, r.SendAcquire("", query.Attempt{Key: query.KeyOf("", "k")}).Wait(t.Context()))
	r.pool.mu.Lock()
	r.lastUsed = time.Now().Add(-time.Hour)
	r.shortest = waiterTimeout
	r.pool.mu.Unlock()
	if !r.maintain() {
		t.Fatal("a session in use was retired")
	}
	var timeout string
	servertest.Must(t, r.Send("SHOW idle_session_timeout").Scan(t.Context(), &timeout))
	if timeout != "1h" {
		t.Errorf("the timeout of a session in use was reset to %s", timeout)
	}
}

func silentSessionKeepsItsLease(t *testing.T, r *Reservation) {
	t.Parallel()
	r.Pin()
	r.Send("SELECT pg_sleep(60)")
	servertest.Eventually(t, "the session has stalled", func() bool { return r.stalled() || r.Err() != nil })
	if !r.maintain() || r.Err() != nil {
		t.Error("a session with a valid lease was closed")
	}
}

type clockFunc func() clock.Reading

func (f clockFunc) Now() clock.Reading { return f() }

func heartbeatCountsFromItsSend(t *testing.T, r *Reservation) {
	now := clock.Reading{Mono: time.Now()}
	pass := func(d time.Duration) { now = clock.Reading{Mono: now.Mono.Add(d), Boot: now.Boot + d} }
	before := now
	r.pool.clock = clockFunc(func() clock.Reading {
		if r.ping != nil {
			pass(time.Millisecond)
		}
		return now
	})
	first, sent := r.Heartbeat(time.Time{})
	if sent != before {
		t.Error("the clock was read after the send")
	}
	if reply, at := r.Heartbeat(time.Time{}); reply != first || at != sent {
		t.Error("a shared heartbeat does not count from its send")
	}
	second, _ := r.Heartbeat(sent.Mono)
	if second == first {
		t.Error("one heartbeat renewed a lease twice")
	}
	now.Boot += time.Minute
	if reply, _ := r.Heartbeat(time.Time{}); reply == second {
		t.Error("a heartbeat from before a suspend was shared")
	}
}
