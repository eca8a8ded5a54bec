package lockerotel_test

import (
	"context"
	"fmt"
	"log"

	"github.com/locker/locker"
	"github.com/locker/locker/lockerotel"
	_ "github.com/locker/locker/membackend"
)

func ExampleNewObserver() {
	ctx := context.Background()
	observer, err := lockerotel.NewObserver(lockerotel.Options{}) // uses the global providers
	if err != nil {
		log.Fatal(err)
	}
	client, err := locker.Open(ctx, "mem://example", locker.WithObserver(observer), locker.WithWaitEvents())
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	fmt.Println(client.Do(ctx, "invoice/42", func(context.Context, *locker.Lock) error { return nil }))
	// Output: <nil>
}
