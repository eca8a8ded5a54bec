package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/membackend"
)

type (
	namedLocks interface {
		Lock(ctx context.Context, key string) error
		Unlock(ctx context.Context, key string) error
	}
	newNamedLocks func(*locker.Client) namedLocks
)

// locksInAMap looks right, but has no local mutex. Do not copy it.
type locksInAMap struct {
	client *locker.Client
	locks  sync.Map
}

func (m *locksInAMap) Lock(ctx context.Context, key string) error {
	lock, err := m.client.Acquire(ctx, key)
	if err == nil {
		m.locks.Store(key, lock)
	}
	return err
}

func (m *locksInAMap) Unlock(ctx context.Context, key string) error {
	if lock, ok := m.locks.LoadAndDelete(key); ok {
		return lock.(*locker.Lock).Release(ctx)
	}
	return nil
}

func TestNamedLocksUnderFaults(t *testing.T) {
	recipe := func(client *locker.Client) namedLocks { return recipes.NewNamedLocks(client) }
	obvious := func(client *locker.Client) namedLocks { return &locksInAMap{client: client} }
	playFaults(t, newNamedLocks(recipe), []fault[newNamedLocks]{
		{name: "loss", play: loseNamedLock, obvious: obvious, harm: errTwoHolders},
		{name: "partition", play: partitionNamedLock, obvious: obvious, harm: errTwoHolders},
		{name: "restart", play: restartWithNamedLock},
	})
}

func loseNamedLock(f fleet, open newNamedLocks) error {
	return unlockAfterLoss(f, open, func(process) { f.revoke() })
}

func partitionNamedLock(f fleet, open newNamedLocks) error {
	return unlockAfterLoss(f, open, func(p process) {
		p.network.Cut()
		defer p.network.Heal()
		must(f.t, f.start().Do(f.t.Context(), f.key, nothing, locker.WithWait(patience)))
	})
}

// unlockAfterLoss makes a goroutine lose its lock while another one waits. That one must then keep its lock.
func unlockAfterLoss(f fleet, open newNamedLocks, lose func(process)) error {
	ctx, p := f.t.Context(), f.start()
	locks := open(p.Client)
	must(f.t, locks.Lock(ctx, f.key))
	waiter := make(chan error, 1)
	go func() {
		err := locks.Lock(ctx, f.key)
		for errors.Is(err, locker.ErrUnavailable) {
			time.Sleep(100 * time.Millisecond)
			err = locks.Lock(ctx, f.key)
		}
		waiter <- err
	}()
	lose(p)
	select { // the first goroutine works on, because nothing stops it
	case err := <-waiter:
		must(f.t, err)
		must(f.t, locks.Unlock(ctx, f.key)) // by the first goroutine
		must(f.t, f.start().Do(ctx, f.key, nothing, locker.WithNoWait()))
		return fmt.Errorf("%w, and the former holder's Unlock has freed the key for a third", errTwoHolders)
	case <-time.After(2 * fleetTTL):
	}
	wantIs(f.t, locks.Unlock(ctx, f.key), locker.ErrLost)
	must(f.t, servertest.Receive(f.t, waiter))
	wantIs(f.t, f.start().Do(ctx, f.key, nothing, locker.WithNoWait()), locker.ErrHeld)
	return locks.Unlock(ctx, f.key)
}

// The new process gets the dead one's key, and an Unlock that it owes to nobody frees nothing.
func restartWithNamedLock(f fleet, open newNamedLocks) error {
	ctx, cancel := context.WithTimeout(f.t.Context(), patience)
	defer cancel()
	dead := f.start()
	must(f.t, open(dead.Client).Lock(ctx, f.key))
	dead.kill()
	locks := open(f.start().Client)
	if err := locks.Lock(ctx, f.key); err != nil {
		return fmt.Errorf("%w: %w", errNeverFree, err)
	}
	must(f.t, open(f.start().Client).Unlock(ctx, f.key))
	return locks.Unlock(ctx, f.key)
}

// A beforeStep is what a migration tool calls before each migration.
type beforeStep func(locks *recipes.NamedLocks, key string) error

func TestStepsEndAfterALoss(t *testing.T) {
	recipe := func(locks *recipes.NamedLocks, key string) error { return locks.Held(key).Err() }
	obvious := func(*recipes.NamedLocks, string) error { return nil }
	playFaults(t, beforeStep(recipe), []fault[beforeStep]{
		{name: "partition", play: partitionBetweenSteps, obvious: obvious, harm: errTwoHolders},
	})
}

func partitionBetweenSteps(f fleet, check beforeStep) error {
	ctx, p := f.t.Context(), f.start()
	locks := recipes.NewNamedLocks(p.Client)
	must(f.t, locks.TryLock(ctx, f.key))
	must(f.t, check(locks, f.key))
	p.network.Cut()
	err := f.start().Do(ctx, f.key, func(context.Context, *locker.Lock) error {
		if check(locks, f.key) == nil {
			return errTwoHolders
		}
		return nil
	}, locker.WithWait(patience))
	p.network.Heal()
	wantIs(f.t, locks.TryLock(ctx, f.key), locker.ErrHeld) // until the former holder's Unlock
	wantIs(f.t, locks.Unlock(ctx, f.key), locker.ErrLost)
	if locks.Held(f.key) != nil {
		f.t.Error("Held returns a lock after Unlock")
	}
	return err
}

func nothing(context.Context, *locker.Lock) error { return nil }

func TestNamedLocksKeepNoUnusedKey(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, store := t.Context(), membackend.NewStore()
		locks := recipes.NewNamedLocks(newClient(t, store))
		buffer := []byte("key")
		key := unsafe.String(&buffer[0], len(buffer)) // as fasthttp passes it
		must(t, locks.Lock(ctx, key))
		copy(buffer, "new")

		impatient, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		err := locks.Lock(impatient, "key")
		wantIs(t, err, context.DeadlineExceeded)
		wantIs(t, err, locker.ErrHeld)
		wantIs(t, locks.TryLock(ctx, "key"), locker.ErrHeld)
		other := recipes.NewNamedLocks(newClient(t, store))
		wantIs(t, other.TryLock(ctx, "key"), locker.ErrHeld)
		must(t, locks.Unlock(ctx, "key"))
		must(t, locks.Unlock(ctx, "never locked"))
		store.SetAvailable(false)
		wantIs(t, locks.Lock(ctx, "key"), locker.ErrUnavailable)
		wantIs(t, locks.TryLock(ctx, "key"), locker.ErrUnavailable)
		store.SetAvailable(true)
		if n, held := locks.InUse()+other.InUse(), store.Holdings(); n > 0 || len(held) > 0 {
			t.Errorf("%d keys are kept, and the server has %v", n, held)
		}
	})
}

func TestLockerWaitsThroughAnOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		store := membackend.NewStore()
		hosts := []*recipes.NamedLocks{recipes.NewNamedLocks(newClient(t, store)), recipes.NewNamedLocks(newClient(t, store))}
		store.SetAvailable(false)
		var counters [2]int
		var all sync.WaitGroup
		for i := range 8 {
			mutex := hosts[i%2].Locker(strconv.Itoa(i / 4))
			all.Go(func() {
				mutex.Lock()
				defer mutex.Unlock()
				before := counters[i/4]
				time.Sleep(time.Minute)
				counters[i/4] = before + 1
			})
		}
		time.Sleep(1500 * time.Millisecond)
		synctest.Wait()
		store.SetAvailable(true)
		all.Wait()
		if inUse := hosts[0].InUse() + hosts[1].InUse(); counters != [2]int{4, 4} || inUse > 0 {
			t.Errorf("counted %v, want 4 each; %d keys are kept", counters, inUse)
		}
	})
}
