package redisbackend_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend"
)

// Pass an existing go-redis client to New. Without one, use locker.Open(ctx, "redis://host:6379").
func ExampleNew() {
	ctx := context.Background()
	redisClient := redis.NewClient(&redis.Options{Addr: exampleAddr()})
	defer redisClient.Close()

	backend, err := redisbackend.New(ctx, redisClient, redisbackend.Options{Prefix: "myapp:locks:"})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
		fmt.Println("holding", lock.Key())
		return ctx.Err()
	})
	fmt.Println("error:", err)
	// Output:
	// holding invoice/42
	// error: <nil>
}

// Both replicas must confirm each grant, so a failover cannot free a held lock. Nothing is granted
// or renewed while one of the three servers is down. The equivalent URL is
// redis+sentinel://sentinel1,sentinel2,sentinel3/mymaster?replicas=2.
func ExampleNew_sentinel() {
	ctx := context.Background()
	redisClient := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "mymaster",
		SentinelAddrs: []string{"sentinel1:26379", "sentinel2:26379", "sentinel3:26379"},
	})
	defer redisClient.Close()
	backend, err := redisbackend.New(ctx, redisClient, redisbackend.Options{Replicas: 2})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
}

// The equivalent URL is redis+cluster://host1,host2,host3.
func ExampleNew_cluster() {
	ctx := context.Background()
	redisClient := redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{"host1:6379", "host2:6379", "host3:6379"}})
	defer redisClient.Close()
	backend, err := redisbackend.New(ctx, redisClient, redisbackend.Options{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
}

// Redlock needs 3, 5 or 7 independent servers. New servers grant nothing until their quarantine has
// passed. The equivalent URL is redlock://host1,host2,host3.
func ExampleNewRedlock() {
	var clients []*redis.Client
	for _, addr := range []string{"host1:6379", "host2:6379", "host3:6379"} {
		client := redis.NewClient(&redis.Options{Addr: addr})
		defer client.Shutdown(context.Background())
		clients = append(clients, client)
	}
	backend, err := redisbackend.NewRedlock(context.Background(), clients, redisbackend.RedlockOptions{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer backend.Close()
}

// A writer that has lost its lock is refused, even if its successor has only read the value.
func ExampleGuard() {
	ctx := context.Background()
	redisClient := redis.NewClient(&redis.Options{Addr: exampleAddr()})
	defer redisClient.Close()
	guard := redisbackend.NewGuard(redisClient)

	const slow, fast = 1000, 1001 // the tokens of two successive holders
	fmt.Println(guard.Set(ctx, "balance/42", []byte("90"), slow))
	balance, err := guard.Read(ctx, "balance/42", fast)
	fmt.Println(string(balance), err)
	err = guard.Set(ctx, "balance/42", []byte("80"), slow)
	fmt.Println(errors.Is(err, locker.ErrStaleToken))
	fmt.Println(guard.Set(ctx, "balance/42", []byte("75"), fast))

	value, token, err := guard.Get(ctx, "balance/42")
	fmt.Println(string(value), token, err)
	// Output:
	// <nil>
	// 90 <nil>
	// true
	// <nil>
	// 75 1001 <nil>
}

// An operator lists the locks and breaks one whose holder is stuck.
func ExampleBackend_Break() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "redis://"+exampleAddr()+"?prefix=operator:", locker.WithHolder("worker 7"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())
	lock, err := client.Acquire(ctx, "report")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = lock.Release(ctx) }()

	lister, _ := locker.As[locker.Lister](client.Locker())
	breaker, _ := locker.As[locker.Breaker](client.Locker())
	for held, err := range lister.List(ctx) {
		if err != nil {
			fmt.Println(err)
			return
		}
		fmt.Printf("%s is held by %q\n", held.Key, held.Holder)
		fmt.Println("broken:", breaker.Break(ctx, held))
	}

	select {
	case <-lock.Done():
	case <-time.After(time.Until(lock.Deadline())):
	}
	fmt.Println("lost:", errors.Is(lock.Err(), locker.ErrLost))
	// Output:
	// report is held by "worker 7"
	// broken: <nil>
	// lost: true
}

// A program that uses each key once can free the server's memory before the retention ends.
func ExampleBackend_Forget() {
	ctx := context.Background()
	client, err := locker.Open(ctx, "redis://"+exampleAddr()+"?prefix=once:")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())
	err = client.Do(ctx, "upload/9f3c", func(ctx context.Context, _ *locker.Lock) error { return ctx.Err() })
	backend, _ := locker.As[*redisbackend.Backend](client.Locker())
	fmt.Println(err, backend.Forget(ctx, "upload/9f3c"))
	// Output: <nil> <nil>
}

// Review reports the server settings that weaken locks.
func ExampleBackend_Review() {
	ctx := context.Background()
	l, err := locker.OpenLocker(ctx, "redis://"+exampleAddr(), locker.Config{})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer l.Close()
	reviewer, _ := locker.As[locker.Reviewer](l)
	findings, err := reviewer.Review(ctx)
	for _, finding := range findings {
		fmt.Println(finding.Topic, finding.Severity)
	}
	fmt.Println("error:", err)
	// Output:
	// eviction ok
	// persistence warning
	// permissions ok
	// replicas ok
	// error: <nil>
}
