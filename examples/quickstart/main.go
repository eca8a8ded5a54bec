// Quickstart is the program in the README. It runs a short job unless another process is running it.
//
//	LOCKER_URL=redis://localhost:6379 go run ./examples/quickstart
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/locker/locker"
	_ "github.com/locker/locker/redisbackend" // registers redis://
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err) // outside run, because it would skip Shutdown
	}
}

func run(ctx context.Context) error {
	client, err := locker.Open(ctx, os.Getenv("LOCKER_URL"))
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		_ = client.Shutdown(ctx)
	}()

	err = client.Do(ctx, "report", buildReport, locker.WithNoWait())
	if errors.Is(err, locker.ErrHeld) {
		fmt.Println("another process is building the report")
		return nil
	}
	return err
}

func buildReport(ctx context.Context, lock *locker.Lock) error {
	fmt.Println("building the report with token", lock.Token())
	work := time.NewTimer(3 * time.Second)
	select {
	case <-work.C:
		return nil
	case <-ctx.Done(): // the lock was lost
		return ctx.Err()
	}
}
