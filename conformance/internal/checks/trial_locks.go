package checks

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/faultnet"
)

// spy wraps the Locker of a Client. It counts the Client's calls and records its leases, which a
// Client does not expose.
type spy struct {
	locker.Locker
	tries, renewals atomic.Int64 // renewals attempted, and renewals that succeeded
	releases        atomic.Int64 // Release calls begun
	grants          atomic.Int64 // Acquire calls that succeeded

	mu     sync.Mutex
	leases map[string]locker.Lease // the latest of each key
}

// spied is like client, and also returns a spy on its Locker.
func (t *trial) spied(opts ...locker.Option) (*locker.Client, *spy, *Network) {
	l, net := t.open()
	s := &spy{Locker: l, leases: make(map[string]locker.Lease)}
	return t.clientOf(s, opts...), s, net
}

func (s *spy) Unwrap() locker.Locker { return s.Locker }

func (s *spy) RefusesFor(l locker.Locker) bool { return l == s && faultnet.Refuses(s.Locker) }

func (s *spy) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	lease, err := s.Locker.Acquire(ctx, req)
	if err == nil {
		s.grants.Add(1)
		s.mu.Lock()
		s.leases[req.Key] = lease
		s.mu.Unlock()
	}
	return lease, err
}

func (s *spy) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	s.tries.Add(1)
	lease, err := s.Locker.Extend(ctx, lease)
	if err == nil {
		s.renewals.Add(1)
	}
	return lease, err
}

func (s *spy) BatchLimit(l locker.Locker) int {
	if l != s {
		return 0
	}
	return faultnet.BatchLimit(s.Locker)
}

func (s *spy) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	s.tries.Add(int64(len(leases)))
	results := faultnet.ExtendBatch(ctx, s.Locker, leases)
	for _, result := range results {
		if result.Err == nil {
			s.renewals.Add(1)
		}
	}
	return results
}

func (s *spy) Release(ctx context.Context, lease locker.Lease) error {
	s.releases.Add(1)
	return s.Locker.Release(ctx, lease)
}

// lease returns the latest lease on key.
func (s *spy) lease(key string) locker.Lease {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leases[key]
}

// watched is a lock, with the time at which its context was canceled.
type watched struct {
	*locker.Lock
	ended chan struct{} // closed after at is set
	at    time.Time
}

// watch records when ctx, which is canceled if the lock is lost, is done.
func watch(ctx context.Context, lock *locker.Lock) *watched {
	w := &watched{Lock: lock, ended: make(chan struct{})}
	context.AfterFunc(ctx, func() {
		w.at = time.Now()
		close(w.ended)
	})
	return w
}

// hold acquires a key that must be free through a Client.
func (t *trial) hold(client *locker.Client, key string, opts ...locker.Option) *watched {
	lock, err := client.Acquire(t.ctx, key, append(opts, locker.WithNoWait())...)
	if err != nil {
		t.Fatalf(Liveness, "Client.Acquire of the free key %q: %v", key, err)
	}
	releaseOnClose(lock)
	return watch(lock.Context(), lock)
}

// releaseOnClose releases the lock if its Client is closed, which would otherwise wait for the lock's work.
func releaseOnClose(lock *locker.Lock) {
	context.AfterFunc(lock.Context(), func() {
		if lost, ok := errors.AsType[*locker.LostError](lock.Err()); ok && lost.Reason == locker.ReasonClosed {
			_ = lock.Release(lock.Context()) // it reports the loss
		}
	})
}

// warmUp is warm for a Client. The next fault then hits a request, not a handshake.
func (t *trial) warmUp(client *locker.Client, opts ...locker.Option) {
	if err := t.hold(client, t.key("warm/"+word(8)), opts...).Release(t.ctx); err != nil {
		t.Errorf(Liveness, "release: %v", err)
	}
}

// reconnect heals the network and waits until the Client can take a lock again. When many clients
// reconnect at once, a server that starts a process for each can take a whole TTL to admit them.
// The warm-up lock has a long TTL, so that it survives this wait.
func (t *trial) reconnect(client *locker.Client, net *Network) {
	net.Heal()
	t.warmUp(client, locker.WithTTL(t.long))
}

// endsBy waits for the lock's context to be canceled, which must happen by then, and returns the
// reason. If the check itself wakes up late, it allows the slack once more.
func (t *trial) endsBy(lock *watched, then time.Time) locker.Reason {
	if !t.wait(lock.ended, time.Until(then)) {
		late := time.Since(then)
		if late < t.slack/10 || !t.wait(lock.ended, t.slack) {
			t.Fatalf(Liveness, "the context of lock %q was not canceled in time; Lock.Err is %v",
				lock.Key(), lock.Err())
		}
	}
	return t.loss(lock.Err()).Reason
}

// endsUnrenewed is endsBy for a lock that no server could renew after the time since. If a renewal
// has kept it all the same, the holder is not just late: it may share the key with another.
func (t *trial) endsUnrenewed(lock *watched, since, then time.Time) locker.Reason {
	ended := t.wait(lock.ended, time.Until(then))
	if !ended && t.journal.renewedSince(lock.Key(), lock.Token(), since) {
		t.Fatalf(Exclusion, "lock %q is still being renewed, although the server has lost it or cannot be reached", lock.Key())
	}
	return t.endsBy(lock, then)
}

// endsAtDeadline is endsUnrenewed for a lock that can no longer be renewed from now on. A renewal
// that has just returned may still move the deadline once.
func (t *trial) endsAtDeadline(lock *watched) locker.Reason {
	since := time.Now()
	t.wait(lock.ended, time.Until(lock.Deadline()))
	return t.endsUnrenewed(lock, since, lock.Deadline().Add(t.slack))
}

// loss returns the *LostError in err, or ends the check.
func (t *trial) loss(err error) *locker.LostError {
	lost, ok := errors.AsType[*locker.LostError](err)
	if !ok {
		t.Fatalf(Liveness, "the lock ended with %v, want a *LostError", err)
	}
	return lost
}

// takeOver polls until the observer acquires the lock's key, which must happen by then. It polls
// faster near the lock's deadline, to measure the time of the grant precisely.
func (t *trial) takeOver(observer locker.Locker, lock *watched, then time.Time, change ...func(*locker.Request)) (lease locker.Lease, granted time.Time) {
	wasValid := time.Now().Before(lock.Deadline())
	for {
		asked := time.Now()
		lease, err := observer.Acquire(t.ctx, t.request(lock.Key(), append(change, noWait)...))
		granted := time.Now()
		if deadline := lock.Deadline(); wasValid {
			t.looked(probeNearEnd, deadline.Sub(asked) <= t.TTL/4 && granted.Before(deadline))
		}
		switch {
		case err == nil:
			return lease, granted
		case !errors.Is(err, locker.ErrHeld):
			t.Fatalf(Liveness, "acquiring %q with NoWait: %v", lock.Key(), err)
		case asked.After(then):
			t.overstayed.Store(true)
			t.Fatalf(Liveness, "%q is still held %v after it should have expired", lock.Key(), asked.Sub(then))
		}
		t.pass(max(t.TTL/200, min(t.TTL/10, time.Until(lock.Deadline())/2)))
	}
}

// notBeforeDeadline verifies that another client's grant did not come before the lock's deadline.
func (t *trial) notBeforeDeadline(lock *watched, granted time.Time) {
	if early := lock.Deadline().Sub(granted); early > 0 {
		t.Errorf(Exclusion, "another client acquired %q %v before the holder's deadline", lock.Key(), early)
	}
}

// reportedLost is notBeforeDeadline, and also verifies that Lock.Err reports the loss. Call it
// right after the grant.
func (t *trial) reportedLost(lock *watched, granted time.Time) {
	err := lock.Err()
	t.notBeforeDeadline(lock, granted)
	if err == nil {
		t.Errorf(Exclusion, "another client acquired %q while the holder's Lock.Err was nil", lock.Key())
	}
}

// expired is notBeforeDeadline, and also waits for the lock's timer to cancel its context. It returns how
// long after the deadline that happened. Do not call Lock.Err first, which would cancel it too.
func (t *trial) expired(lock *watched, granted time.Time) (late time.Duration) {
	t.notBeforeDeadline(lock, granted)
	if reason := t.endsBy(lock, granted.Add(t.TTL)); reason != locker.ReasonExpired {
		t.Errorf(Liveness, "lock %q ended with reason %q, want %q", lock.Key(), reason, locker.ReasonExpired)
	}
	return lock.at.Sub(lock.Deadline())
}

// inTime verifies that at least a quarter of the contexts were canceled promptly. A busy machine
// can delay many timers at once, but a Client that only polls the clock would delay nearly all.
func (t *trial) inTime(late []time.Duration) {
	slices.Sort(late)
	if quartile := late[len(late)/4]; quartile > t.slack {
		t.Errorf(Liveness, "three quarters of the contexts ended %v or more after the deadline, want at most %v",
			quartile, t.slack)
	}
}
