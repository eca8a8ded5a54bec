package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

type (
	renewedLock interface {
		Renew(ctx context.Context, ttl time.Duration) error
		Release(ctx context.Context) error
	}
	acquireRenewed func(ctx context.Context, client *locker.Client, key string, ttl time.Duration) (renewedLock, error)
)

// lockWithHeartbeat looks right, but leaves the renewals to the Client. Do not copy it.
type lockWithHeartbeat struct{ *locker.Lock }

func acquireWithHeartbeat(ctx context.Context, client *locker.Client, key string, ttl time.Duration) (renewedLock, error) {
	lock, err := client.Acquire(ctx, key, locker.WithTTL(ttl))
	return lockWithHeartbeat{lock}, err
}

func (l lockWithHeartbeat) Renew(context.Context, time.Duration) error { return l.Err() }

// forgetfulLock looks right, but does not pass WithoutHeartbeat to Attach. Do not copy it.
type forgetfulLock struct {
	*locker.Lock
	client *locker.Client
}

func acquireForgetful(ctx context.Context, client *locker.Client, key string, ttl time.Duration) (renewedLock, error) {
	lock, err := client.Acquire(ctx, key, locker.WithTTL(ttl), locker.WithoutHeartbeat())
	return &forgetfulLock{lock, client}, err
}

func (l *forgetfulLock) Renew(ctx context.Context, ttl time.Duration) error {
	ticket, err := l.Detach(ctx, ttl)
	if err == nil {
		l.Lock, err = l.client.Attach(ctx, ticket, locker.WithTTL(ttl))
	}
	return err
}

func TestRenewedLockUnderFaults(t *testing.T) {
	recipe := func(ctx context.Context, client *locker.Client, key string, ttl time.Duration) (renewedLock, error) {
		return recipes.AcquireRenewed(ctx, client, key, ttl)
	}
	playFaults(t, acquireRenewed(recipe), []fault[acquireRenewed]{
		{name: "loss", play: loseRenewedLock},
		{name: "partition", play: partitionLeader, obvious: acquireWithHeartbeat, harm: errTwoHolders},
		{name: "restart", play: restartWithRenewedLock},
		{name: "hang", play: hangWithRenewedLock, obvious: acquireWithHeartbeat, harm: errNeverFree},
		{name: "new TTL", play: hangAfterNewTTL, needsHandover: true, obvious: acquireForgetful, harm: errNeverFree},
	})
}

// The former holder can neither renew nor release the lock of a waiter in its process.
func loseRenewedLock(f fleet, acquire acquireRenewed) error {
	ctx, p := f.t.Context(), f.start()
	former, err := acquire(ctx, p.Client, f.key, time.Minute)
	must(f.t, err)
	waiter := make(chan renewedLock, 1)
	go func() {
		next, err := acquire(ctx, p.Client, f.key, time.Minute)
		wantIs(f.t, err, nil)
		waiter <- next
	}()
	f.revoke()
	next := servertest.Receive(f.t, waiter)
	wantIs(f.t, former.Renew(ctx, time.Minute), locker.ErrLost)
	wantIs(f.t, former.Renew(ctx, time.Hour), locker.ErrLost)
	wantIs(f.t, former.Release(ctx), locker.ErrLost)
	return errors.Join(next.Renew(ctx, time.Minute), next.Release(ctx))
}

// leaderTTL leaves the elector over a second to stop before its lock expires.
const leaderTTL = 2 * fleetTTL

// lead renews as client-go's elector does, whose periods are 2 s and 10 s for a lease of 15 s. It returns when
// the elector would stop leading.
func lead(ctx context.Context, lock renewedLock) {
	const retryPeriod, renewDeadline = leaderTTL * 2 / 15, leaderTTL * 10 / 15
	renew := func() bool {
		ctx, cancel := context.WithTimeout(ctx, renewDeadline)
		defer cancel()
		for lock.Renew(ctx, leaderTTL) != nil {
			select {
			case <-time.After(retryPeriod):
			case <-ctx.Done():
				return false
			}
		}
		return true
	}
	for ctx.Err() == nil && renew() {
		time.Sleep(retryPeriod)
	}
}

func partitionLeader(f fleet, acquire acquireRenewed) error {
	ctx, p, rival := f.t.Context(), f.start(), f.start()
	lock, err := acquire(ctx, p.Client, f.key, leaderTTL)
	must(f.t, err)
	leading, resign := context.WithCancel(ctx)
	go func() {
		defer resign()
		lead(ctx, lock)
	}()
	wantIs(f.t, rival.Do(ctx, f.key, nothing, locker.WithWait(leaderTTL+time.Second)), locker.ErrHeld)
	p.network.Cut()
	return rival.Do(ctx, f.key, func(context.Context, *locker.Lock) error {
		if leading.Err() == nil {
			return errTwoHolders
		}
		return nil
	}, locker.WithWait(patience))
}

// An elector leads until it is canceled or gives up.
type elector func(context.Context, *recipes.RenewedLock)

func TestElectorStopsAfterALoss(t *testing.T) {
	recipe := func(ctx context.Context, lock *recipes.RenewedLock) {
		ctx, stopElector := context.WithCancel(ctx)
		defer stopElector()
		context.AfterFunc(lock.Lock().Context(), stopElector)
		lead(ctx, lock)
	}
	obvious := func(ctx context.Context, lock *recipes.RenewedLock) { lead(ctx, lock) }
	playFaults(t, elector(recipe), []fault[elector]{
		{name: "loss", play: deposeElector, obvious: obvious, harm: errTwoHolders},
	})
}

// The server frees the key early. The elector must stop well before its own deadline, which is 4 s.
func deposeElector(f fleet, run elector) error {
	ctx, p := f.t.Context(), f.start()
	lock, err := recipes.AcquireRenewed(ctx, p.Client, f.key, leaderTTL)
	must(f.t, err)
	leading, resign := context.WithCancel(ctx)
	defer resign()
	if f.name == "advisory" {
		p.network.Reset()
	} else {
		f.revoke()
	}
	go func() {
		defer resign()
		run(leading, lock)
	}()
	select {
	case <-leading.Done():
		return nil
	case <-time.After(leaderTTL / 2):
		must(f.t, f.start().Do(ctx, f.key, nothing, locker.WithWait(patience)))
		return errTwoHolders
	}
}

func restartWithRenewedLock(f fleet, acquire acquireRenewed) error {
	dead := f.start()
	lock, err := acquire(f.t.Context(), dead.Client, f.key, fleetTTL)
	must(f.t, err)
	must(f.t, lock.Renew(f.t.Context(), fleetTTL))
	dead.kill()
	return f.awaitExpiry()
}

func hangWithRenewedLock(f fleet, acquire acquireRenewed) error {
	_, err := acquire(f.t.Context(), f.start().Client, f.key, fleetTTL)
	must(f.t, err)
	return f.awaitExpiry()
}

func hangAfterNewTTL(f fleet, acquire acquireRenewed) error {
	lock, err := acquire(f.t.Context(), f.start().Client, f.key, time.Hour)
	must(f.t, err)
	before := f.holder().Token
	must(f.t, lock.Renew(f.t.Context(), time.Minute))
	if after := f.holder().Token; after != before {
		f.t.Errorf("the token has changed from %d to %d", before, after)
	}
	must(f.t, lock.Renew(f.t.Context(), fleetTTL))
	return f.awaitExpiry()
}

// awaitExpiry waits for a lock that has at most fleetTTL left.
func (f fleet) awaitExpiry() error {
	err := f.start().Do(f.t.Context(), f.key, nothing, locker.WithWait(3*fleetTTL))
	if errors.Is(err, locker.ErrHeld) {
		return fmt.Errorf("%w: %w", errNeverFree, err)
	}
	return err
}

func TestRenewSaysWhetherTheLockIsKept(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), membackend.NewStore()
		lock, err := recipes.AcquireRenewed(ctx, newClient(t, store), "key", time.Minute, locker.WithHolder("me"))
		must(t, err)
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		for _, err := range []error{lock.Renew(canceled, time.Hour), lock.Renew(ctx, -time.Second)} {
			if err == nil || errors.Is(err, locker.ErrLost) {
				t.Errorf("got %v, want an error that keeps the lock", err)
			}
		}
		must(t, lock.Renew(ctx, time.Hour))
		time.Sleep(59 * time.Minute)
		must(t, lock.Renew(ctx, time.Hour))
		if held := store.Holdings(); len(held) != 1 || held[0].Holder != "me" || held[0].Remaining != time.Hour {
			t.Errorf("the server has %+v, want an hour for the same holder", held)
		}
		store.SetAvailable(false)
		wantIs(t, lock.Renew(ctx, time.Minute), locker.ErrLost)
	})
}

func TestReleaseAfterAFailedChangeOfTTL(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), membackend.NewStore()
		lock, err := recipes.AcquireRenewed(ctx, newClient(t, store), "key", time.Minute, locker.WithMargin(5*time.Second))
		must(t, err)
		wantIs(t, lock.Renew(ctx, time.Second), locker.ErrLost)
		if held := store.Holdings(); len(held) != 1 || held[0].Remaining != time.Minute {
			t.Errorf("the server has %+v, want the key for its previous TTL", held)
		}
		canceled, cancel := context.WithCancel(ctx)
		cancel()
		must(t, lock.Release(canceled))
		if held := store.Holdings(); len(held) > 0 {
			t.Errorf("after Release, the server has %+v", held)
		}
	})
}

// The manual says to pass Attach what is left of a maximum hold.
func TestMaxHoldAfterANewTTL(t *testing.T) {
	for name, c := range map[string]struct {
		again []locker.Option
		ends  bool
	}{
		"passed again": {[]locker.Option{locker.WithMaxHold(20 * time.Second)}, true},
		"left out":     {nil, false},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				ctx, client := t.Context(), newClient(t, membackend.NewStore())
				lock, err := client.Acquire(ctx, "key", locker.WithMaxHold(time.Minute))
				must(t, err)
				time.Sleep(40 * time.Second)
				ticket, err := lock.Detach(ctx, time.Minute)
				must(t, err)
				lock, err = client.Attach(ctx, ticket, append(c.again, locker.WithTTL(30*time.Second))...)
				must(t, err)
				time.Sleep(21 * time.Second)
				if ended := lock.Err() != nil; ended != c.ends {
					t.Errorf("after the maximum hold, the lock's error is %v", lock.Err())
				}
			})
		})
	}
}
