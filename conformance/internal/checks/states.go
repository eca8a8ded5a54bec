package checks

import (
	"errors"
	"time"

	"github.com/locker/locker"
)

// requestState is a state in which a request can stay for a long time.
type requestState struct {
	name    string
	offered func(locker.Locker) bool // nil if every Locker has the state
	once    bool                     // it has no subject that expires, because that would show nothing new
	waits   bool                     // it has a waiter
	// enter brings the subject's request into the state. A lease that it leaves has a TTL of d.
	enter func(s *subject, d time.Duration) error
	// age keeps the request in the state until the subject is due, and then verifies it.
	age func(*subject, requestState)
}

// requestStates lists the states that long-leases ages side by side. Where a key has a history, the
// earlier leases are brief, so that a server which counts from one of them ends the last one early.
var requestStates = []requestState{
	{name: "a new lease", enter: (*subject).grant, age: leaveAlone},
	{name: "a renewed lease", enter: (*subject).grant, age: keepWith(extendAlone)},
	{name: "a lease that is renewed in batches", enter: (*subject).grant, age: keepWith(extendInBatch), offered: offersBatches},
	{name: "a transferred lease", enter: (*subject).receive, age: leaveAlone, offered: offersTransfer},
	{name: "a transferred and renewed lease", enter: (*subject).receive, age: keepWith(extendAlone), offered: offersTransfer},
	{name: "a lease that keeps being transferred", enter: (*subject).receive, age: keepWith(transferAgain), offered: offersTransfer, once: true},
	{name: "a shared lease", enter: (*subject).share, age: leaveAlone, offered: offersReaders},
	{name: "a shared and renewed lease", enter: (*subject).share, age: keepWith(extendAlone), offered: offersReaders},
	{name: "a lease on a key that was released before", enter: (*subject).followRelease, age: leaveAlone},
	{name: "a lease on a key that was withdrawn before", enter: (*subject).followWithdrawal, age: leaveAlone},
	{name: "a lease that waited for another to expire", enter: (*subject).followExpiry, age: leaveAlone, waits: true},
	{name: "a key that keeps being reused", enter: (*subject).grant, age: keepWith(acquireAnew), once: true},
	{name: "a waiting request", enter: (*subject).grant, age: keepWaiting, waits: true},
	{name: "a withdrawn request", enter: (*subject).grantAndWithdraw, age: leaveUnused, once: true},
	{name: "a released lease", enter: (*subject).grantAndRelease, age: leaveUnused, once: true},
}

func offersReaders(l locker.Locker) bool { return l.Capabilities().Shared }

// grant gives the holder a lease.
func (s *subject) grant(d time.Duration) error { return s.grantTo(s.holder, s.request(d)) }

func (s *subject) grantTo(c contender, req locker.Request) error {
	ctx, cancel := s.t.timeout(s.t.watchdog() / 4)
	defer cancel()
	err := s.acquire(ctx, c, req)
	if err != nil {
		s.withdraw(c, req.ID, err)
	}
	return err
}

// precede gives the other client a lease, which is to end before the holder's begins.
func (s *subject) precede(d time.Duration) error {
	err := s.grantTo(s.other, s.request(d))
	s.former, _ = s.claim(s.other)
	return err
}

func (s *subject) receive(d time.Duration) error {
	if err := s.precede(s.brief); err != nil {
		return err
	}
	to := s.request(d)
	err := s.transfer(s.t.ctx, s.holder, s.former, to)
	if err != nil {
		s.withdraw(s.holder, to.ID, err)
		s.discard(s.other, s.former)
	}
	return err
}

// share makes the holder a reader between two that soon expire. Those stay out of the ledger, which
// would take them for rivals.
func (s *subject) share(d time.Duration) error {
	_, before := s.other.Acquire(s.t.ctx, s.t.request(s.key, asReader, noWait))
	own := s.grantTo(s.holder, s.t.request(s.key, asReader, noWait, ttl(d)))
	_, after := s.other.Acquire(s.t.ctx, s.t.request(s.key, asReader, noWait))
	return errors.Join(before, own, after)
}

func (s *subject) grantAndRelease(time.Duration) error {
	err := s.precede(s.brief)
	s.release(s.other)
	return err
}

func (s *subject) grantAndWithdraw(time.Duration) error {
	if err := s.precede(s.brief); err != nil {
		return err
	}
	s.forfeit(s.other)
	s.note("%s withdraws its request", s.other.name)
	s.discard(s.other, locker.Lease{Key: s.key, ID: s.former.ID})
	return nil
}

func (s *subject) followRelease(d time.Duration) error {
	if err := s.grantAndRelease(d); err != nil {
		return err
	}
	return s.grantAgain(d)
}

func (s *subject) followWithdrawal(d time.Duration) error {
	if err := s.grantAndWithdraw(d); err != nil {
		return err
	}
	return s.grantAgain(d)
}

func (s *subject) followExpiry(d time.Duration) error {
	if err := s.precede(s.t.TTL); err != nil {
		return err
	}
	return s.grantAfterWait(d)
}

// grantAgain is grant for a key that was just freed, which a member of a cluster may not know yet.
func (s *subject) grantAgain(d time.Duration) error {
	if err := s.grant(d); !errors.Is(err, locker.ErrHeld) {
		return err
	}
	return s.grantAfterWait(d)
}

func (s *subject) grantAfterWait(d time.Duration) error {
	return s.grantTo(s.holder, s.t.request(s.key, ttl(d), sameLabel))
}
