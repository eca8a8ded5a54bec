//go:build linux || darwin

package filebackend_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
)

// exampleDir stands in for a directory such as /var/lib/myapp/locks.
func exampleDir() string {
	dir, err := os.MkdirTemp("", "locker-example-")
	if err != nil {
		log.Fatal(err)
	}
	return dir
}

func ExampleNew() {
	ctx := context.Background()
	dir := exampleDir()
	defer os.RemoveAll(dir)

	backend, err := filebackend.New(ctx, dir)
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	err = client.Do(ctx, "nightly report", func(context.Context, *locker.Lock) error {
		fmt.Println("no other process of this host writes the report")
		return nil
	})
	fmt.Println(err)
	// Output:
	// no other process of this host writes the report
	// <nil>
}

// A URL chooses the backend at startup.
func Example_url() {
	ctx := context.Background()
	dir := exampleDir()
	defer os.RemoveAll(dir)

	client, err := locker.Open(ctx, "file://"+dir, locker.WithHolder("the first"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	lock, err := client.Acquire(ctx, "nightly report")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()
	holding, err := client.Inspect(ctx, "nightly report")
	fmt.Println(holding.Holder, err)
	// Output:
	// the first <nil>
}

// A writer whose lock was lost does not overwrite what its successor wrote.
func ExampleGuard() {
	ctx := context.Background()
	dir := exampleDir()
	defer os.RemoveAll(dir)

	guard := filebackend.NewGuard(dir)
	if err := guard.Set(ctx, "report.csv", []byte("the successor's"), 8); err != nil {
		log.Fatal(err)
	}
	err := guard.Set(ctx, "report.csv", []byte("late"), 7) // 7 and 8 are tokens: see locker.Lock.Token
	fmt.Println(errors.Is(err, locker.ErrStaleToken))
	value, token, err := guard.Get(ctx, "report.csv")
	fmt.Println(string(value), token, err)
	// Output:
	// true
	// the successor's 8 <nil>
}
