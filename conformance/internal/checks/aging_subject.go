package checks

import (
	"context"
	"errors"
	"runtime"
	"time"

	"github.com/locker/locker"
)

// subject is a request that grows old on a key of its own. Most [requestStates] have two. One is
// left to expire while the other checks still run, and one is kept until they have finished.
type subject struct {
	*ledger
	*aging
	expires bool
	due     <-chan struct{} // closed when the request is old enough
	former  locker.Lease    // an earlier lease of the other client on the key, if there was one
}

// enter brings the request into its state, or ends the subject. Other checks judge a call that fails.
func (s *subject) enter(state requestState, d time.Duration) {
	if err := state.enter(s, d); errors.Is(err, errors.ErrUnsupported) {
		runtime.Goexit()
	} else if err != nil {
		s.t.Skipf("not exercised in full: cannot prepare %s: %v", state.name, err)
	}
}

// renewUntilDue keeps the holder's lease alive with renew, as often as a Client would.
func (s *subject) renewUntilDue(renew func(*subject, locker.Lease) error) {
	const maxErrors = 5 // in a row; a stall causes fewer, because it also delays the repeats
	lease, _ := s.claim(s.holder)
	for errs, pause := 0, untilRenewal(lease); !s.t.wait(s.due, pause); {
		err := renew(s, lease)
		expired := remaining(lease) <= 0
		switch {
		case err == nil:
			lease, _ = s.claim(s.holder)
			errs, pause = 0, untilRenewal(lease)
		case s.t.ctx.Err() != nil:
			runtime.Goexit()
		case expired && errs < maxErrors:
			s.t.Skipf("not exercised in full: a lease of %v was renewed too late", lease.TTL)
		case expired:
			s.failf(Liveness, "an old lease expired, because %d renewals in a row failed: %v", errs, err)
			runtime.Goexit()
		case errors.Is(err, locker.ErrLost):
			s.failf(Exclusion, "the server dropped the holder's valid lease: got %v", err)
			runtime.Goexit()
		default:
			errs, pause = errs+1, lease.TTL/20
		}
	}
}

func untilRenewal(lease locker.Lease) time.Duration {
	return max(remaining(lease)-2*lease.TTL/3, lease.TTL/10)
}

// verifyHeld verifies that the holder's old lease excludes others until it ends, and no longer.
func (s *subject) verifyHeld() {
	s.probe(s.observer)
	s.verifyFormerIsOver()
	if s.expires {
		s.outlast(s.holder, s.observer)
		s.verifyExpiry()
		return
	}
	s.confirm(s.holder)
	s.release(s.holder)
	s.mustBeFree(s.observer, "its old lease was released")
}

// verifyExpiry verifies that the key of a lease that has just ended becomes free. It allows one TTL more
// than the backend declares, because a slow request starts the server's timer late.
func (s *subject) verifyExpiry() {
	defer s.release(s.observer)
	if limit := s.t.freed(); !s.takeWithin(s.observer, limit) {
		s.blockedf("the key is still held %v after an old lease has ended: does the server add up its TTLs?", limit)
	}
}

// verifyFormerIsOver verifies that a lease which ended long ago stays ended, although the server may
// have forgotten it by now.
func (s *subject) verifyFormerIsOver() {
	if s.former.ID == "" {
		return
	}
	if _, err := s.other.Extend(s.t.ctx, s.former); err == nil {
		s.failf(max(Hygiene, s.t.journal.proven(s.key)), "Extend revived a lease that ended long ago")
	}
	s.discard(s.other, s.former)
	s.probe(s.observer)
}

// leaveAlone sends nothing about the key until the subject is due or its lease is about to end, because
// any request could make the server keep its record.
func leaveAlone(s *subject, state requestState) {
	d, due := s.longest, s.due
	if s.expires {
		d, due = s.t.allowed(s.span), s.aborted.Done()
	}
	s.enter(state, d)
	lease, _ := s.claim(s.holder)
	s.t.wait(due, remaining(lease)-lease.TTL/10)
	s.verifyHeld()
}

// keepWith ages a brief lease, which renew keeps alive.
func keepWith(renew func(*subject, locker.Lease) error) func(*subject, requestState) {
	return func(s *subject, state requestState) {
		s.enter(state, s.brief)
		s.renewUntilDue(renew)
		s.verifyHeld()
	}
}

func extendAlone(s *subject, lease locker.Lease) error { return s.extend(s.t.ctx, s.holder, lease) }

func extendInBatch(s *subject, lease locker.Lease) error {
	return s.extend(s.t.ctx, contender{batchingLocker{Locker: s.holder.Locker}, s.holder.name}, lease)
}

func transferAgain(s *subject, lease locker.Lease) error {
	err := s.transfer(s.t.ctx, s.holder, lease, s.request(s.brief))
	if !known(err) { // the lease may have either ID now
		s.t.Skipf("not exercised in full: cannot transfer a lease again: %v", err)
	}
	return err
}

func acquireAnew(s *subject, _ locker.Lease) error {
	s.probe(s.observer)
	s.release(s.holder)
	switch err := s.grantAgain(s.brief); {
	case errors.Is(err, locker.ErrHeld):
		s.blockedf("a key that has often been reused is still held after its release: %v", err)
		runtime.Goexit()
	case err != nil:
		s.t.Skipf("not exercised in full: cannot acquire a key again: %v", err)
	}
	return nil
}

// leaveUnused verifies that a free key stays free, and that its tokens keep increasing.
func leaveUnused(s *subject, state requestState) {
	s.enter(state, s.brief)
	<-s.due
	s.verifyFormerIsOver()
	s.mustBeFree(s.observer, "its only lease ended long ago") // the ledger compares the tokens
}

// keepWaiting lets a request wait behind the holder. In the end the waiter either dies or gets the key.
func keepWaiting(s *subject, state requestState) {
	s.enter(state, s.t.long)
	if s.expires {
		s.waitAndDie()
	} else {
		s.waitAndSucceed()
	}
}

func (s *subject) waitAndDie() {
	l, net := s.t.open()
	defer net.Heal()
	_, stop := s.startWaiting(contender{l, "the waiter"}, s.t.TTL)
	s.renewUntilDue(extendAlone)
	s.note("the waiter is partitioned")
	net.Cut()
	s.t.pass(s.t.soon()) // or a poll that is still on its way could make it the holder
	s.release(s.holder)

	// The waiter's position must lapse, and so must a lease that the server grants it meanwhile.
	next, stopNext := s.startWaiting(s.other, s.t.long)
	limit := 2*s.t.freed() + s.t.caps.Fallback
	inTime := s.t.wait(next, limit)
	stopNext()
	if !inTime && s.probe(s.observer) { // otherwise the server was only slow
		s.blockedf("a dead waiter still blocks the key after %v: does its position last longer with each poll?", limit)
	}
	net.Heal()
	stop()
}

func (s *subject) waitAndSucceed() {
	returned, stop := s.startWaiting(s.other, s.t.long)
	defer stop()
	s.renewUntilDue(extendAlone)
	s.probe(s.observer)
	s.release(s.holder)
	if s.t.caps.Fair && s.try(s.observer) == nil && !s.t.wait(returned, 0) {
		s.failf(Liveness, "a new request passed an old waiter, although the backend declares Fair")
	}
	s.release(s.observer)
	if limit := 2*s.t.freed() + s.t.caps.Fallback; !s.t.wait(returned, limit) {
		s.blockedf("an old waiter has not got the key %v after its release", limit)
	}
	s.probe(s.observer)
	s.confirm(s.other)
}

// startWaiting makes c wait for a lease of d. The channel is closed when the call returns, which a
// waiter that has lost its position may do with an error. Stop ends the wait or the lease.
func (s *subject) startWaiting(c contender, d time.Duration) (returned <-chan struct{}, stop func()) {
	ctx, cancel := context.WithCancel(s.t.ctx)
	req, done := s.t.request(s.key, ttl(d), sameLabel), make(chan struct{})
	s.note("%s starts to wait", c.name)
	s.t.spawn(func() {
		defer close(done)
		if err := s.acquire(ctx, c, req); err != nil {
			s.note("%s's Acquire fails: %v", c.name, err)
		}
	})
	return done, func() {
		cancel()
		<-done
		s.release(c)
		s.discard(c, locker.Lease{Key: s.key, ID: req.ID})
	}
}
