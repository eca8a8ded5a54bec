package checks

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/clock"
)

var clockChecks = []check{
	{
		name: "process-pause",
		clause: "After a process is paused for longer than the TTL, its first Lock.Err reports the " +
			"loss.",
		needs: needProcess,
		run:   processPause,
	},
	{
		name:   "suspend",
		clause: "Time spent suspended counts against a lease, and the wall clock does not affect it.",
		run:    suspend,
	},
}

func processPause(t *trial) {
	observer, _ := t.open()
	other, _ := t.open()
	key := t.key("")
	holder := t.child()
	held := holder.acquire(key, t.TTL)

	holder.stop()
	t.journal.fault(0, "the holder's process is paused")
	stopped := time.Now()
	holder.send(command{Do: "err", Key: key}) // the first command that it reads after the pause
	for time.Since(stopped) < t.TTL/2-t.slack {
		t.mustBeHeld(observer, key)
		t.pass(t.TTL / 20)
	}
	next, granted := t.freeWithin(observer, key, stopped, t.freed())
	if granted.Before(held.Deadline) {
		t.Errorf(Exclusion, "another client acquired the key %v before the holder's deadline",
			held.Deadline.Sub(granted))
	}
	t.release(observer, next)
	next = t.acquire(observer, key, ttl(t.allowed(4*t.TTL+4*time.Second)))
	if next.Token <= held.Token {
		t.Errorf(Fencing, "token %d is not greater than the previous token %d", next.Token, held.Token)
	}

	t.pass(time.Until(stopped.Add(t.TTL + time.Second)))
	holder.resume()
	if first := holder.answer(); !first.Lost {
		t.Errorf(Exclusion, "the first Lock.Err after a pause of %v returned %q, want ErrLost",
			time.Since(stopped), first.Error)
	}
	if release := holder.do(command{Do: "release", Key: key}); !release.Lost {
		t.Errorf(Hygiene, "Release after a pause of %v returned %q, want ErrLost",
			time.Since(stopped), release.Error)
	}
	t.mustBeHeld(other, key)
	t.release(observer, next)
}

// sleeper simulates a suspend of the machine, which advances the boot clock but not the monotonic
// clock.
type sleeper struct {
	locker.Locker
	system clock.Clock
	slept  atomic.Int64
}

// Clock replaces the clock of a Client.
func (s *sleeper) Clock() clock.Clock { return s }

func (s *sleeper) Unwrap() locker.Locker { return s.Locker }

// Now reads both clocks.
func (s *sleeper) Now() clock.Reading {
	r := s.system.Now()
	r.Boot += time.Duration(s.slept.Load())
	return r
}

func (s *sleeper) suspend(d time.Duration) { s.slept.Add(int64(d)) }

func suspend(t *trial) {
	l, _ := t.open()
	machine := &sleeper{Locker: l, system: clock.System()}
	client := t.clientOf(machine)

	lock := t.hold(client, t.key("short"), locker.WithoutHeartbeat())
	machine.suspend(t.TTL / 4)
	if err := lock.Err(); err != nil {
		t.Errorf(Liveness, "after a suspend of a quarter of the TTL: %v", err)
	}

	for _, long := range []struct {
		name string
		look func(*locker.Lock) error
	}{
		{"Err", (*locker.Lock).Err},
		{"Context().Err", func(l *locker.Lock) error { return l.Context().Err() }},
		{"Extend", func(l *locker.Lock) error { return l.Extend(t.ctx) }},
		{"Release", func(l *locker.Lock) error { return l.Release(t.ctx) }},
	} {
		lock := t.hold(client, t.key(long.name), locker.WithoutHeartbeat())
		machine.suspend(t.TTL + time.Second)
		err := long.look(lock.Lock)
		if lost := t.loss(context.Cause(lock.Context())); err == nil || lost.Reason != locker.ReasonExpired {
			t.Errorf(ifSucceeded(err, Exclusion),
				"%s after a suspend of %v returned %v with cause %v, want an expired lock",
				long.name, t.TTL+time.Second, err, lost)
		}
	}

	// Only times with a monotonic reading are immune to a step of the wall clock.
	lease := t.acquire(machine, t.key("lease"))
	lock = t.hold(client, t.key("wall"))
	for what, at := range map[string]time.Time{"Lease.Start": lease.Start, "Lock.Deadline": lock.Deadline()} {
		if !strings.Contains(at.String(), " m=") {
			t.Errorf(Hygiene, "%s has no monotonic clock reading, so setting the wall clock would move it",
				what)
		}
	}
	if err := lock.Release(t.ctx); err != nil && !errors.Is(err, locker.ErrLost) {
		t.Errorf(Liveness, "release: %v", err)
	}
}
