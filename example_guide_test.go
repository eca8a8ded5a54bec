package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// A job checks its context between steps, and passes it to everything that blocks.
func Example_longJob() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())
	batches := []string{"a.csv", "b.csv"}
	save := func(_ context.Context, batch string, token uint64) error {
		fmt.Println("saved", batch, "with token", token)
		return nil
	}

	err := client.Do(ctx, "import", func(ctx context.Context, lock *locker.Lock) error {
		for _, batch := range batches {
			if err := ctx.Err(); err != nil {
				return err // the lock was lost, or the caller canceled
			}
			if err := save(ctx, batch, lock.Token()); err != nil {
				return err
			}
		}
		return nil
	})
	fmt.Println(err)
	// Output:
	// saved a.csv with token 1
	// saved b.csv with token 1
	// <nil>
}

// The lock is renewed while the function runs, and each write carries its token.
func Example_smallest() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())
	importFiles := func(ctx context.Context, token uint64) error {
		fmt.Println("importing with token", token)
		return ctx.Err()
	}

	err := client.Do(ctx, "import", func(ctx context.Context, lock *locker.Lock) error {
		return importFiles(ctx, lock.Token()) // ctx is canceled if the lock is lost
	})
	fmt.Println(err)
	// Output:
	// importing with token 1
	// <nil>
}

// Without a heartbeat, the lock lasts only while the work makes progress.
func ExampleLock_Extend_progress() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	err := client.Do(ctx, "import", func(ctx context.Context, lock *locker.Lock) error {
		for _, batch := range []string{"a.csv", "b.csv"} {
			if err := lock.Extend(ctx); err != nil { // each batch gets a minute
				return err
			}
			fmt.Println("saved", batch)
		}
		return nil
	}, locker.WithTTL(time.Minute), locker.WithoutHeartbeat())
	fmt.Println(err)
	// Output:
	// saved a.csv
	// saved b.csv
	// <nil>
}

// During a migration from another lock library, take the old lock inside the new one.
func Example_migration() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())
	var old sync.Mutex
	runWithOldLock := func(context.Context) error {
		old.Lock()
		defer old.Unlock()
		fmt.Println("holding both locks")
		return nil
	}

	err := client.Do(ctx, "report", func(ctx context.Context, _ *locker.Lock) error {
		return runWithOldLock(ctx) // your existing code, with its own lock and unlock
	})
	if err != nil {
		log.Print(err)
	}
	// Output: holding both locks
}

// After Open, reach the backend's capabilities and optional interfaces through Client.Locker.
func Example_backendFeatures() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())

	fmt.Println("freed early by:", client.Locker().Capabilities().EarlyFree)
	if reviewer, ok := locker.As[locker.Reviewer](client.Locker()); ok {
		fmt.Println(reviewer.Review(ctx))
	}
	// Output: freed early by: none
}

// Readers run together, and exclude only an ordinary lock on the same key.
func Example_reader() {
	ctx := context.Background()
	_, client := newExampleClient()
	defer client.Shutdown(context.Background())
	readCatalog := func(ctx context.Context, lock *locker.Lock) error {
		fmt.Println("reading", lock.Key())
		return ctx.Err()
	}

	err := client.Do(ctx, "catalog", readCatalog, locker.WithShared())
	fmt.Println(err)
	// Output:
	// reading catalog
	// <nil>
}

// docs/services.md links to this test, which does not wait for its minute.
func TestJobStopsDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := membackend.NewStore()
		client, err := locker.New(store.Locker())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Shutdown(context.Background())

		time.AfterFunc(time.Minute, func() { store.SetAvailable(false) })
		err = client.Do(t.Context(), "import", func(ctx context.Context, _ *locker.Lock) error {
			<-ctx.Done() // call your job here
			return ctx.Err()
		})
		if !errors.Is(err, locker.ErrLost) || !errors.Is(err, context.Canceled) {
			t.Errorf("got %v, want a job canceled by a lost lock", err)
		}
	})
}
