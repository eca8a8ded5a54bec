package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/locker/locker"
)

func ExampleWithConnectWait() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "mem://starting", locker.WithConnectWait(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	fmt.Println(client.Ping(ctx))
	// Output: <nil>
}

func ExampleClient_Ping() {
	store, client := newExampleClient()
	defer client.Close()

	store.SetAvailable(false)
	err := client.Ping(context.Background())
	fmt.Println("outage:", errors.Is(err, locker.ErrUnavailable))
	store.SetAvailable(true)
	fmt.Println(client.Ping(context.Background()))
	// Output:
	// outage: true
	// <nil>
}

func ExampleClient_Shutdown() {
	_, client := newExampleClient()
	lock, err := client.Acquire(context.Background(), "report")
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		fmt.Println("work finished")
		if err := lock.Release(context.Background()); err != nil {
			log.Print(err)
		}
	}()

	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := client.Shutdown(ctx); err != nil {
		log.Print(err) // exit without calling Close
	}
	fmt.Println("shut down")
	// Output:
	// work finished
	// shut down
}

func ExampleWithMargin() {
	do(func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("without a renewal, canceled in", time.Until(lock.Deadline()).Round(time.Minute))
		return nil
	}, locker.WithTTL(5*time.Minute), locker.WithMargin(time.Minute))
	// Output: without a renewal, canceled in 4m0s
}

func ExampleWithObserver() {
	_, client := newExampleClient(locker.WithObserver(func(_ context.Context, e locker.Event) {
		fmt.Println(e.Kind, e.Key, e.Err)
	}))
	defer client.Close()

	err := client.Do(context.Background(), "report", func(context.Context, *locker.Lock) error { return nil })
	fmt.Println(err)
	// Output:
	// acquire report <nil>
	// release report <nil>
	// <nil>
}

func ExampleClient_Lead() {
	ctx := context.Background()
	store, client := newExampleClient()
	defer client.Close()
	runScheduler := func(ctx context.Context, token uint64) error {
		fmt.Println("leading with token", token)
		if token == 1 {
			store.Lose("scheduler", locker.ReasonExpired) // Lead campaigns again
		}
		return ctx.Err() // returning while the lock is held resigns
	}

	err := client.Lead(ctx, "scheduler", func(ctx context.Context, lock *locker.Lock) error {
		return runScheduler(ctx, lock.Token()) // must return when ctx is canceled
	})
	fmt.Println(err)
	// Output:
	// leading with token 1
	// leading with token 2
	// <nil>
}

func ExampleClient_DoAll() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Close()

	from, to := "account/7", "account/3"
	err := client.DoAll(ctx, []string{from, to},
		func(_ context.Context, locks map[string]*locker.Lock) error {
			fmt.Println("transfer with tokens", locks[from].Token(), "and", locks[to].Token())
			return nil
		})
	fmt.Println(err)
	// Output:
	// transfer with tokens 2 and 1
	// <nil>
}

func ExampleWithPermits() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Close()

	for range 3 {
		lock, err := client.Acquire(ctx, "export", locker.WithPermits(2), locker.WithNoWait())
		if err != nil {
			fmt.Println(err)
			continue
		}
		fmt.Println("slot", lock.Slot(), "is", lock.Key())
	}
	// Unordered output:
	// slot 0 is export
	// slot 1 is export#slot1
	// locker: "export" is held by another
}

func ExampleReviewer() {
	_, client := newExampleClient()
	defer client.Close()

	reviewer, ok := locker.As[locker.Reviewer](client.Locker())
	if !ok {
		fmt.Println("this backend has no server to review")
		return
	}
	findings, err := reviewer.Review(context.Background())
	if err != nil {
		log.Print(err)
	}
	for _, f := range findings {
		fmt.Printf("%v: %s: %s\n", f.Severity, f.Topic, f.Message)
	}
	// Output: this backend has no server to review
}
