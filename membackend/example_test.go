package membackend_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

func ExampleNew() {
	client, err := locker.New(membackend.New())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	err = client.Do(context.Background(), "invoice/42", func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("charging under token", lock.Token())
		return nil
	})
	fmt.Println(err)
	// Output:
	// charging under token 1
	// <nil>
}

// Backends that share a Store exclude each other as separate processes would.
func ExampleNewStore() {
	ctx := context.Background()
	store := membackend.NewStore()
	monday, err := locker.New(store.Locker(), locker.WithHolder("monday's job"))
	if err != nil {
		log.Fatal(err)
	}
	defer monday.Shutdown(context.Background())
	tuesday, err := locker.New(store.Locker(), locker.WithNoWait())
	if err != nil {
		log.Fatal(err)
	}
	defer tuesday.Shutdown(context.Background())

	lock, err := monday.Acquire(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()
	_, err = tuesday.Acquire(ctx, "report")
	fmt.Println(errors.Is(err, locker.ErrHeld))
	held, _ := errors.AsType[*locker.HeldError](err)
	fmt.Println(held.Holder)
	// Output:
	// true
	// monday's job
}

// Revoke a lock to test the compensation. The reason is "taken", not "expired".
func ExampleStore_Expire() {
	backend := membackend.New()
	client, err := locker.New(backend)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	err = client.Do(context.Background(), "invoice/42", func(ctx context.Context, _ *locker.Lock) error {
		backend.Store().Expire("invoice/42")
		<-ctx.Done()
		return nil
	}, locker.WithCompensation(func(_ context.Context, lost *locker.LostError) error {
		fmt.Println("refunding the charge for", lost.Key, "made with token", lost.Token)
		return nil
	}))
	fmt.Println(err)
	// Output:
	// refunding the charge for invoice/42 made with token 1
	// locker: lock "invoice/42" (token 1) lost: taken
}

func ExampleStore_Holdings() {
	ctx := context.Background()
	backend := membackend.New()
	client, err := locker.New(backend, locker.WithHolder("worker 7"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	for _, key := range []string{"b", "a"} {
		lock, err := client.Acquire(ctx, key)
		if err != nil {
			log.Fatal(err)
		}
		defer func() { _ = lock.Release(ctx) }()
	}
	for _, h := range backend.Store().Holdings() {
		fmt.Println(h.Key, h.Holder, h.Token)
	}
	// Output:
	// a worker 7 2
	// b worker 7 1
}

// Clients in one process that open the same name share a store.
func Example_url() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "mem://example")
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	lock, err := client.Acquire(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()

	other, err := locker.Open(ctx, "mem://example")
	if err != nil {
		log.Fatal(err)
	}
	defer other.Shutdown(context.Background())
	_, err = other.Acquire(ctx, "report", locker.WithNoWait())
	fmt.Println(errors.Is(err, locker.ErrHeld))

	if err := lock.Release(ctx); err != nil {
		log.Fatal(err)
	}
	next, err := other.Acquire(ctx, "report", locker.WithNoWait())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(next.Release(ctx))
	// Output:
	// true
	// <nil>
}

func ExampleStore_Lose() {
	store := membackend.NewStore()
	client, err := locker.New(store.Locker())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	fmt.Println(client.Do(context.Background(), "report", func(context.Context, *locker.Lock) error {
		store.Lose("report", locker.ReasonDisconnected)
		return nil
	}))
	// Output: locker: lock "report" (token 1) lost: disconnected
}

func ExampleStore_SetAvailable() {
	store := membackend.NewStore()
	store.SetAvailable(false)
	_, err := store.Locker().Inspect(context.Background(), "report")
	fmt.Println(errors.Is(err, locker.ErrUnavailable))
	// Output: true
}
