package routine

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/test/servertest"
)

// The test is not parallel, because starting all servers at once could make other tests time out.
func TestCallersThatGiveUp(t *testing.T) {
	servertest.Long(t)
	var inRealTime []backend
	for _, b := range backends {
		if b.fakeTime { // runs alone, as faketime.Test requires
			t.Run(b.name, func(t *testing.T) { playDepartures(t, b) })
		} else {
			inRealTime = append(inRealTime, b)
		}
	}
	playFewAtOnce(t, inRealTime, playDepartures)
}

// playDepartures plays the scenes in which callers give up on a server that still serves.
func playDepartures(t *testing.T, b backend) {
	t.Helper()
	d := b.start(t, false)
	if !b.fakeTime {
		d.openRival(t)
	}
	var all sync.WaitGroup
	start := func(name string, on *deployment, play func(*scene) error) {
		for _, subj := range []subject{{on, "url", false}, {on, "own-client", true}} {
			test := func(t *testing.T, d *deployment) {
				leave := takeTurn()
				defer leave()
				s := newScene(t, subject{d, subj.name, subj.own})
				servertest.Must(t, s.fillPool())
				leave()
				servertest.Must(t, play(s))
			}
			name := subj.name + "/" + name
			if b.fakeTime {
				t.Run(name, func(t *testing.T) { on.inFakeTime(t, test) })
			} else {
				all.Go(func() { t.Run(name, func(t *testing.T) { test(t, on) }) })
			}
		}
	}
	tuned := d
	if d.isTable() {
		tuned = d.forSlowServer()
		start("slow-login", tuned, (*scene).logInSlowly)
	}
	start("patient-beside-impatient", tuned, (*scene).patientBesideImpatient)
	start("leaving-a-slow-server", d, (*scene).leaveSlowServer)
	start("leaving-a-pause", d, (*scene).leavePause)
	all.Wait()
}

func (d *deployment) isTable() bool { return d.forSlowServer != nil }

// outlivesScene is a TTL that hides no key that was left locked.
var outlivesScene = locker.WithTTL(2 * sceneTimeout)

func idle(context.Context, *locker.Lock) error { return nil }

// every calls for a new key at an interval, without waiting for the calls. Stop waits for them, and
// returns their keys.
func (s *scene) every(interval time.Duration, call func(key string)) (stop func() []string) {
	running, cancel := context.WithCancel(s.ctx)
	var keys []string
	var calls sync.WaitGroup
	calls.Go(func() {
		for sleep(running, interval) {
			key := s.keys + rand.Text()
			keys = append(keys, key)
			calls.Go(func() { call(key) })
		}
	})
	return func() []string {
		cancel()
		calls.Wait()
		return keys
	}
}

// handle is a handler whose request ends after timeout.
func (s *scene) handle(key string, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(s.ctx, timeout)
	defer cancel()
	_ = s.client.Do(ctx, key, idle, outlivesScene, locker.WithNoWait()) // it is meant to fail
}

// lateReply is longer than the single attempt of a call in a known outage.
const lateReply = 1800 * time.Millisecond

// patientBesideImpatient makes calls that have time, once others have failed for longer than a routine event.
func (s *scene) patientBesideImpatient() error {
	s.net.slow(lateReply)
	defer s.net.slow(0)
	defer s.every(300*time.Millisecond, func(key string) {
		_ = s.client.Do(s.ctx, key, idle, locker.WithWait(time.Second)) // it is meant to fail
	})()
	sleep(s.ctx, outage.Pause+2*time.Second)
	if s.isTable() {
		// The watchdog can close a connection between any two statements. As the manual says, an acquire's
		// 10 s may not be enough for a slow login as well. logInSlowly tries that by itself.
		s.net.speedUpLogins()
	}

	errs := make([]error, 3)
	var calls sync.WaitGroup
	for i := range errs {
		calls.Go(func() {
			ctx, cancel := context.WithTimeout(s.ctx, 30*time.Second)
			defer cancel()
			_, errs[i] = s.client.Acquire(ctx, s.keys+rand.Text())
		})
		sleep(s.ctx, time.Second)
	}
	calls.Wait()
	return errors.Join(errs...)
}

// logInSlowly makes a call of one statement that needs a new connection.
func (s *scene) logInSlowly() error {
	s.net.slow(lateReply)
	defer s.net.slow(0)
	s.net.hangUp(anyAddress)
	_, err := s.client.Inspect(s.ctx, s.keys+"free")
	return err
}

func (s *scene) leaveSlowServer() error {
	s.net.slow(600 * time.Millisecond)
	stop := s.every(150*time.Millisecond, func(key string) { s.handle(key, 500*time.Millisecond) })
	sleep(s.ctx, 8*time.Second)
	return s.awaitFree(stop())
}

func (s *scene) leavePause() error {
	const pause = 8 * time.Second
	end := time.Now().Add(pause)
	s.net.pause(pause)
	stop := s.every(100*time.Millisecond, func(key string) { s.handle(key, 300*time.Millisecond) })
	sleep(s.ctx, time.Second)
	keys := stop()
	sleep(s.ctx, time.Until(end)+time.Second) // the requests have arrived by then
	return s.awaitFree(keys)
}

// awaitFree gives each key as long as a withdrawal may take.
func (s *scene) awaitFree(keys []string) error {
	for i, key := range keys {
		if err := s.rival.Do(s.ctx, key, idle, locker.WithWait(15*time.Second)); err != nil {
			return fmt.Errorf("call %d of %d has left its key locked: %w", i+1, len(keys), err)
		}
	}
	return nil
}
