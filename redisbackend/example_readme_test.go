package redisbackend_test

import (
	"context"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend"
)

// Importing the package registers its URL schemes.
func Example_url() {
	sendInvoice := func(ctx context.Context, token uint64) error {
		fmt.Println("has a token:", token > 0)
		return ctx.Err()
	}
	run := func(ctx context.Context, url string) error {
		client, err := locker.Open(ctx, url) // such as "redis://localhost:6379"
		if err != nil {
			return err
		}
		defer func() {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			_ = client.Shutdown(ctx)
		}()

		return client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
			return sendInvoice(ctx, lock.Token()) // ctx is canceled if the lock is lost
		})
	}
	fmt.Println("error:", run(context.Background(), "redis://"+exampleAddr()))
	// Output:
	// has a token: true
	// error: <nil>
}

// The locks share the application's client, with its credentials, hooks and connections.
func Example_existingClient() {
	redisClient := redis.NewClient(&redis.Options{Addr: exampleAddr()})
	defer redisClient.Close() // only after all work has returned

	sendInvoice := func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return nil
	}
	run := func(ctx context.Context) error {
		backend, err := redisbackend.New(ctx, redisClient, redisbackend.Options{})
		if err != nil {
			return err
		}
		client, err := locker.New(backend)
		if err != nil {
			_ = backend.Close()
			return err
		}
		defer func() {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			if client.Shutdown(ctx) == nil { // otherwise work still needs its locks
				_ = backend.Close() // leaves your client open
			}
		}()

		return client.Do(ctx, "invoice/42", sendInvoice)
	}
	ctx := context.Background()
	fmt.Println("error:", run(ctx))
	fmt.Println(redisClient.Ping(ctx).Val())
	// Output:
	// holding invoice/42
	// error: <nil>
	// PONG
}
