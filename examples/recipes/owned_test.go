package recipes_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

type lockAs func(ctx context.Context, client *locker.Client, key, owner string, d time.Duration) error

func TestOwnedLockUnderFaults(t *testing.T) {
	partition := func(f fleet, lock lockAs) error { return outliveProcess(f, lock, func(p process) { p.network.Cut() }) }
	restart := func(f fleet, lock lockAs) error { return outliveProcess(f, lock, process.kill) }
	playFaults(t, lockAs(recipes.LockAs), []fault[lockAs]{
		{name: "loss", play: loseOwnedLock, needsHandover: true},
		{name: "partition", play: partition, needsHandover: true},
		{name: "restart", play: restart, needsHandover: true},
	})
}

// The lock expires while another owner in the same process keeps trying.
func loseOwnedLock(f fleet, lock lockAs) error {
	ctx, client := f.t.Context(), f.start().Client
	began := time.Now()
	must(f.t, lock(ctx, client, f.key, "first", fleetTTL))
	servertest.Eventually(f.t, "the lock has expired", func() bool {
		time.Sleep(100 * time.Millisecond)
		err := lock(ctx, client, f.key, "second", time.Hour)
		if !errors.Is(err, locker.ErrHeld) {
			must(f.t, err)
		}
		return err == nil
	})
	if time.Since(began) < fleetTTL {
		return errTwoHolders
	}
	wantIs(f.t, recipes.UnlockAs(ctx, client, f.key, "first"), locker.ErrHeld)
	hungUp, cancel := context.WithCancel(ctx)
	cancel()
	must(f.t, recipes.UnlockAs(hungUp, client, f.key, "second"))
	wantIs(f.t, recipes.UnlockAs(ctx, client, f.key, "second"), recipes.ErrNotLocked)
	return nil
}

// outliveProcess wants a lock to last without the process that took it, until another process unlocks it.
func outliveProcess(f fleet, lock lockAs, cutOff func(process)) error {
	ctx, p, next := f.t.Context(), f.start(), f.start().Client
	must(f.t, lock(ctx, p.Client, f.key, "owner", time.Hour))
	cutOff(p)
	if err := f.awaitExpiry(); !errors.Is(err, errNeverFree) {
		must(f.t, err)
		return errTwoHolders
	}
	wantIs(f.t, lock(ctx, next, f.key, "owner", time.Hour), locker.ErrHeld)
	must(f.t, recipes.UnlockAs(ctx, next, f.key, "owner"))
	return f.awaitExpiry()
}

// A consumer handles a message unless its key is locked.
type consumer func(ctx context.Context, client *locker.Client, key string, handle func() error) error

func TestRepeatsAreSuppressed(t *testing.T) {
	asAdvised := func(ctx context.Context, client *locker.Client, key string, handle func() error) error {
		return client.Do(ctx, key, func(ctx context.Context, lock *locker.Lock) error {
			if err := handle(); err != nil {
				return err
			}
			_, err := lock.Detach(ctx, time.Hour)
			return err
		}, locker.WithNoWait())
	}
	playFaults(t, consumer(asAdvised), []fault[consumer]{
		{name: "restart", play: restartAfterMessage, needsHandover: true},
		{name: "failure", play: failOnMessage, needsHandover: true},
		{name: "death", play: dieOnMessage, needsHandover: true},
	})
}

var errRepeated = errors.New("the message was handled again")

func restartAfterMessage(f fleet, consume consumer) error {
	dead := f.start()
	must(f.t, consume(f.t.Context(), dead.Client, f.key, func() error { return nil }))
	dead.kill()
	time.Sleep(3 * fleetTTL)
	err := consume(f.t.Context(), f.start().Client, f.key, func() error { return errRepeated })
	if errors.Is(err, locker.ErrHeld) {
		return nil
	}
	return err
}

// The key of a consumer that dies during the work is free two TTLs later, so its message is not dropped.
func dieOnMessage(f fleet, consume consumer) error {
	dead, death := f.start(), errors.New("the consumer has died")
	var died time.Time
	wantIs(f.t, consume(f.t.Context(), dead.Client, f.key, func() error {
		dead.kill()
		died = time.Now()
		return death
	}), death)
	time.Sleep(time.Until(died.Add(2 * fleetTTL)))
	return consume(f.t.Context(), f.start().Client, f.key, func() error { return nil })
}

// A message whose handler has failed is no repeat.
func failOnMessage(f fleet, consume consumer) error {
	failure := errors.New("the handler has failed")
	wantIs(f.t, consume(f.t.Context(), f.start().Client, f.key, func() error { return failure }), failure)
	return consume(f.t.Context(), f.start().Client, f.key, func() error { return nil })
}

// Advisory locks have neither handover nor labels.
func TestOwnedLockNeedsHandover(t *testing.T) {
	f := fleet{lockServer{url: servertest.Postgres(t, servertest.PostgresOptions{Private: true}).URL}, t, "key"}
	ctx, client := t.Context(), f.start().Client
	wantIs(t, recipes.LockAs(ctx, client, f.key, "owner", time.Hour), errors.ErrUnsupported)
	lock, err := f.start().Acquire(ctx, f.key, locker.WithNoWait())
	must(t, err)
	if err := recipes.UnlockAs(ctx, client, f.key, ""); err == nil {
		t.Error("an empty ID has unlocked the key")
	}
	must(t, lock.Release(ctx))
}

func TestOwnedLockNeedsAnID(t *testing.T) {
	store := membackend.NewStore()
	if err := recipes.LockAs(t.Context(), newClient(t, store), "key", "", time.Hour); err == nil || len(store.Holdings()) > 0 {
		t.Errorf("got %v, and the server has %v", err, store.Holdings())
	}
}
