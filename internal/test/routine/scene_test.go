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
	"github.com/locker/locker/internal/test/servertest"
)

// sceneTimeout ends a scene that hangs. It is generous, so that only a bug exceeds it.
const sceneTimeout = 2 * time.Minute

// turns limits the scenes that are busy at once, so that the test itself does not cause timeouts.
var turns = make(chan struct{}, 6)

// takeTurn returns a function that ends the turn. A scene calls it before it waits for seconds.
func takeTurn() (leave func()) {
	turns <- struct{}{}
	return sync.OnceFunc(func() { <-turns })
}

// A scene is one event on one subject.
type scene struct {
	subject
	t   *testing.T
	ctx context.Context

	client   *locker.Client
	net      *network
	keys     string    // the prefix of the scene's keys
	app      ownClient // the backend of client
	mayLose  bool      // the backend declares that the event frees locks
	neighbor string    // a key that client holds, and renews together with another
}

// play causes an event, and returns the calls that failed and the lock that was lost.
func play(t *testing.T, subj subject, e event, a action) error {
	t.Helper()
	leave := takeTurn()
	defer leave()
	s := newScene(t, subj)
	if e.interrupts {
		return s.playInterruption(a, leave)
	}
	s.mayLose = !a.keepsLocks && s.client.Locker().Capabilities().EarlyFree&e.frees != 0
	var held *locker.Lock
	if !s.mayLose {
		var err error
		if held, err = s.holdTwo(); err != nil {
			return fmt.Errorf("before the event: %w", err)
		}
	}

	var errs []error
	event := func() {
		errs = append(errs, s.judge("filling the pool", s.fillPool()))
		a.play(s)
	}
	if a.once {
		errs = append(errs, s.judge("filling the pool", s.fillPool()))
		errs = append(errs, s.judge("Inspect during the event", s.inspectDuring(a)))
		event = func() {}
	}
	if e.slow {
		leave()
	}
	for _, c := range calls {
		if c.applies(s.deployment, e) {
			errs = append(errs, s.judge(c.name, c.run(s, s.keys+c.name, event)))
			s.net.afflictNext(noFault)
		}
	}
	if a.once {
		_, err := s.open()
		errs = append(errs, s.judge("Open", err))
	}
	if held != nil {
		event()
		leave()
		errs = append(errs, s.judge("a held lock", s.keep(held, e)))
	}
	return errors.Join(errs...)
}

func newScene(t *testing.T, subj subject) *scene {
	t.Helper()
	// The context has no deadline, which would make some backends more patient.
	ctx, cancel := context.WithCancel(t.Context())
	timer := time.AfterFunc(sceneTimeout, cancel)
	t.Cleanup(func() { timer.Stop() })
	s := &scene{subject: subj, t: t, ctx: ctx, net: newNetwork(t, subj.deployment), keys: "routine/" + rand.Text() + "/"}
	var err error
	s.app, err = s.open()
	servertest.Must(t, err)
	s.client, err = locker.New(s.app.Locker)
	servertest.Must(t, err)
	t.Cleanup(func() { _ = s.client.Close() }) // it may fail to release the locks that were lost
	return s
}

// open returns a backend that is closed when the scene ends.
func (s *scene) open() (app ownClient, err error) {
	if s.own {
		app, err = s.onOwnClient(s.t, s.net.dial)
	} else {
		app.Locker, err = locker.OpenLocker(s.ctx, s.url, locker.Config{Dial: s.net.dial})
	}
	if err == nil {
		s.t.Cleanup(func() {
			s.net.hangUp(anyAddress) // so that Close does not wait for silent connections
			_ = app.Close()
		})
	}
	return app, err
}

// judge returns err unless the backend's capabilities excuse it.
func (s *scene) judge(what string, err error) error {
	lost := errors.Is(err, locker.ErrLost) || errors.Is(err, locker.ErrStaleToken)
	if err == nil || lost && s.mayLose {
		return nil
	}
	return fmt.Errorf("%s: %w", what, err)
}

// holdTwo acquires s.neighbor and one more lock, which it returns.
func (s *scene) holdTwo() (*locker.Lock, error) {
	s.neighbor = s.keys + "neighbor"
	neighbor, err := s.client.Acquire(s.ctx, s.neighbor)
	if err != nil {
		return nil, err
	}
	s.t.Cleanup(func() { _ = neighbor.Release(s.ctx) }) // or Close would wait for it; it may be lost by then
	return s.client.Acquire(s.ctx, s.keys+"held")
}

// fillPool leaves several idle connections, so that one repeat is not enough to get past them.
func (s *scene) fillPool() error {
	ttls := []time.Duration{15 * time.Second, 30 * time.Second, time.Minute} // a session each, for advisory locks
	errs := make([]error, len(ttls))
	var acquired, done sync.WaitGroup
	acquired.Add(len(ttls))
	for i, ttl := range ttls {
		done.Go(func() {
			lock, err := s.client.Acquire(s.ctx, s.keys+ttl.String(), locker.WithTTL(ttl))
			acquired.Done()
			if acquired.Wait(); err == nil {
				err = lock.Release(s.ctx)
			}
			errs[i] = err
		})
	}
	done.Wait()
	if s.app.fillPool != nil {
		errs = append(errs, s.app.fillPool())
	}
	return errors.Join(errs...)
}

// inspectDuring plays an action and, if that takes a while, makes calls meanwhile.
func (s *scene) inspectDuring(a action) error {
	const pause = 5 * time.Millisecond
	playing, stop := context.WithCancel(s.ctx)
	defer stop()
	result := make(chan error, 1)
	go func() {
		var err error
		for err == nil && sleep(playing, pause) {
			_, err = s.client.Inspect(s.ctx, s.keys+"free")
		}
		result <- err
	}()
	a.play(s)
	stop()
	return <-result
}

// keep releases a lock after its next automatic renewal. After an event that the other cases have to
// wait for, it renews the lock at once.
func (s *scene) keep(lock *locker.Lock, e event) error {
	const pause = 20 * time.Millisecond
	if e.serverWide {
		return errors.Join(lock.Extend(s.ctx), lock.Release(s.ctx))
	}
	for before := lock.Deadline(); lock.Deadline().Equal(before); {
		if !sleep(lock.Context(), pause) {
			return lock.Err()
		}
	}
	return lock.Release(s.ctx)
}

// sleep pauses for d, and reports whether ctx is still live.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
