package recipes_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/membackend"
)

// A migration tool locks once, and then calls its driver for each migration. The driver checks the lock first.
func ExampleNamedLocks_Held() {
	ctx, store := context.Background(), membackend.NewStore()
	client, err := locker.New(store.Locker())
	if err != nil {
		panic(err)
	}
	defer client.Close()
	locks := recipes.NewNamedLocks(client)

	run := func(migration string) error {
		lock := locks.Held("migrations")
		if lock == nil {
			return errors.New("not locked")
		}
		if err := lock.Err(); err != nil {
			return err
		}
		fmt.Println("running", migration)
		return nil
	}

	if err := locks.Lock(ctx, "migrations"); err != nil {
		panic(err)
	}
	fmt.Println(run("1_users.sql"))
	store.Lose("migrations", locker.ReasonTaken)
	fmt.Println(errors.Is(run("2_orders.sql"), locker.ErrLost))
	fmt.Println(errors.Is(locks.Unlock(ctx, "migrations"), locker.ErrLost))
	// Output:
	// running 1_users.sql
	// <nil>
	// true
	// true
}

func ExampleNamedLocks_TryLock() {
	ctx := context.Background()
	client, err := locker.New(membackend.NewStore().Locker())
	if err != nil {
		panic(err)
	}
	defer client.Close()
	locks := recipes.NewNamedLocks(client)

	fmt.Println(locks.TryLock(ctx, "report"))
	fmt.Println(errors.Is(locks.TryLock(ctx, "report"), locker.ErrHeld))
	fmt.Println(locks.Unlock(ctx, "report"))
	// Output:
	// <nil>
	// true
	// <nil>
}

// An elector renews by itself, and would lead until its own deadline. The lock's context stops it at the loss.
func ExampleRenewedLock_Lock() {
	ctx, store := context.Background(), membackend.NewStore()
	client, err := locker.New(store.Locker())
	if err != nil {
		panic(err)
	}
	defer client.Close()
	electing, stopElector := context.WithCancel(ctx) // for the elector's Run
	defer stopElector()

	// The elector calls this to take the lease.
	acquire := func(ctx context.Context) (*recipes.RenewedLock, error) {
		lease, err := recipes.AcquireRenewed(ctx, client, "leader", 15*time.Second)
		if err != nil {
			return nil, err
		}
		context.AfterFunc(lease.Lock().Context(), stopElector)
		return lease, nil
	}

	if _, err := acquire(electing); err != nil {
		panic(err)
	}
	store.Lose("leader", locker.ReasonTaken)
	<-electing.Done()
	fmt.Println("the elector is canceled")
	// Output: the elector is canceled
}
