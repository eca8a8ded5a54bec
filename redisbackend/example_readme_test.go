package redisbackend_test

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend"
)

// The locks share the application's client, with its credentials, hooks and connections.
func Example_existingClient() {
	redisClient := redis.NewClient(&redis.Options{Addr: exampleAddr()})
	defer redisClient.Close()

	sendInvoice := func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return nil
	}
	run := func(ctx context.Context) error {
		backend, err := redisbackend.New(ctx, redisClient, redisbackend.Options{})
		if err != nil {
			return err
		}
		defer backend.Close() // leaves your client open
		client, err := locker.New(backend)
		if err != nil {
			return err
		}
		defer client.Close()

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
