package locker_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// do runs work under the lock "k" of a new store, and prints any error.
func do(work func(ctx context.Context, lock *locker.Lock) error, opts ...locker.DoOption) {
	_, client := newExampleClient()
	defer client.Close()
	if err := client.Do(context.Background(), "k", work, opts...); err != nil {
		fmt.Println(err)
	}
}

func ExampleWithTTL() {
	do(func(_ context.Context, lock *locker.Lock) error {
		left := time.Until(lock.Deadline())
		fmt.Println("without a renewal, the lock expires in", left.Round(time.Minute))
		return nil
	}, locker.WithTTL(time.Minute))
	// Output: without a renewal, the lock expires in 1m0s
}

// Renewals let the work run for longer than the TTL.
func ExampleWithHeartbeat() {
	do(func(ctx context.Context, lock *locker.Lock) error {
		time.Sleep(2500 * time.Millisecond)
		fmt.Println(ctx.Err(), lock.Err())
		return nil
	}, locker.WithTTL(2*time.Second), locker.WithHeartbeat(200*time.Millisecond))
	// Output: <nil> <nil>
}

func ExampleWithoutHeartbeat() {
	do(func(ctx context.Context, _ *locker.Lock) error {
		<-ctx.Done()
		return nil
	}, locker.WithTTL(50*time.Millisecond), locker.WithoutHeartbeat())
	// Output: locker: lock "k" (token 1) lost: expired
}

func ExampleWithWait() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Close()
	if _, err := client.Acquire(ctx, "report"); err != nil {
		fmt.Println(err)
	}

	err := client.Do(ctx, "report", buildReport, locker.WithWait(100*time.Millisecond))
	switch {
	case errors.Is(err, locker.ErrHeld):
		fmt.Println("still busy")
	case errors.Is(err, locker.ErrUnavailable):
		fmt.Println("the lock server is down")
	case err != nil:
		fmt.Println("failed:", err)
	}
	// Output: still busy
}

func ExampleWithNoWait() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Close()
	if _, err := client.Acquire(ctx, "report"); err != nil {
		fmt.Println(err)
	}

	err := client.Do(ctx, "report", buildReport, locker.WithNoWait())
	if errors.Is(err, locker.ErrHeld) {
		fmt.Println("already running")
	}
	// Output: already running
}

func ExampleWithHolder() {
	store, client := newExampleClient(locker.WithHolder("nightly job"))
	defer client.Close()
	if _, err := client.Acquire(context.Background(), "k"); err != nil {
		fmt.Println(err)
	}
	fmt.Println(store.Holdings()[0].Holder)
	// Output: nightly job
}

// The second scheduler skips the job, although the first has already finished it.
func ExampleWithMinHold() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Close()

	for range 2 {
		err := client.Do(ctx, "report", buildReport, locker.WithNoWait(), locker.WithMinHold(time.Minute))
		if errors.Is(err, locker.ErrHeld) {
			fmt.Println("already started in this period")
		}
	}
	// Output:
	// building the report with token 1
	// already started in this period
}

func ExampleWithMaxHold() {
	do(func(ctx context.Context, _ *locker.Lock) error {
		<-ctx.Done() // work that is stuck
		return nil
	}, locker.WithMaxHold(50*time.Millisecond))
	// Output: locker: lock "k" (token 1) lost: max hold
}

// Without a heartbeat, the warning leaves time to extend the lock or stop the work.
func ExampleWithWarning() {
	do(func(ctx context.Context, _ *locker.Lock) error {
		<-ctx.Done()
		return nil
	}, locker.WithTTL(time.Second), locker.WithoutHeartbeat(), locker.WithWarning(800*time.Millisecond, func(lock *locker.Lock) {
		fmt.Println("about to expire:", lock.Key())
	}))
	// Output:
	// about to expire: k
	// locker: lock "k" (token 1) lost: expired
}

func ExampleWithReleaseTimeout() {
	do(func(context.Context, *locker.Lock) error {
		fmt.Println("the release will take at most a second")
		return nil
	}, locker.WithReleaseTimeout(time.Second))
	// Output: the release will take at most a second
}

// If the lock was lost, the compensation runs once, after the work has returned.
func ExampleWithCompensation() {
	ctx := context.Background()
	store, client := newExampleClient()
	defer client.Close()
	importRows := func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("wrote rows with key", lock.Key(), "and token", lock.Token())
		store.Lose("import", locker.ReasonExpired)
		return nil
	}
	deleteRows := func(_ context.Context, key string, token uint64) error {
		fmt.Println("deleted rows with key", key, "and token", token)
		return nil
	}

	undo := func(ctx context.Context, lost *locker.LostError) error {
		return deleteRows(ctx, lost.Key, lost.Token) // only the rows that this holder wrote
	}
	err := client.Do(ctx, "import", importRows, locker.WithCompensation(undo))
	if failed, ok := errors.AsType[*locker.DoError](err); ok && failed.Compensation != nil {
		fmt.Println("needs manual repair:", failed.Compensation)
	}
	fmt.Println(err)
	// Output:
	// wrote rows with key import and token 1
	// deleted rows with key import and token 1
	// locker: lock "import" (token 1) lost: expired
}
