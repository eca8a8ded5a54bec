package redisbackend_test

import (
	"context"
	"fmt"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend"
)

// The work presents its lock's token when it reads, and again when it writes.
func ExampleGuard_withLock() {
	ctx := context.Background()
	redisClient := redis.NewClient(&redis.Options{Addr: exampleAddr()})
	defer redisClient.Close()
	client, err := locker.Open(ctx, "redis://"+exampleAddr())
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "cart/42", func(ctx context.Context, lock *locker.Lock) error {
		guard := redisbackend.NewGuard(redisClient)
		cart, err := guard.Read(ctx, "cart/42", lock.Token())
		if err != nil {
			return err
		}
		return guard.Set(ctx, "cart/42", append(cart, "tea\n"...), lock.Token())
	})
	fmt.Println("error:", err)
	// Output: error: <nil>
}
