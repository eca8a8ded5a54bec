// Worker runs a long job under a lock, and shuts down cleanly on SIGTERM.
//
//	LOCKER_URL=redis://localhost:6379 go run ./examples/worker
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/locker/locker"
	_ "github.com/locker/locker/redisbackend"
)

func main() {
	if err := run(importPages, 20*time.Second); err != nil {
		log.Fatal(err)
	}
}

func run(work func(context.Context, *locker.Lock) error, grace time.Duration) error {
	running, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := locker.Open(running, os.Getenv("LOCKER_URL"),
		locker.WithTTL(time.Minute), locker.WithMargin(5*time.Second), locker.WithLogger(slog.Default()))
	if err != nil {
		return err
	}

	result := make(chan error, 1)
	go func() {
		defer stop()
		// A signal does not cancel the work, and an outage does not end the wait.
		result <- client.Do(context.Background(), "import", work, locker.WithWait(locker.NoLimit))
	}()
	<-running.Done()
	stop() // a second signal ends the process at once

	ctx, cancel := context.WithTimeout(context.Background(), grace)
	defer cancel()
	shutdownErr := client.Shutdown(ctx) // cancels the work when the time is up
	err = <-result                      // the lock is held until the work has returned
	switch {
	case shutdownErr != nil:
		return errors.Join(fmt.Errorf("shutdown: %w", shutdownErr), err)
	case errors.Is(err, locker.ErrClosed):
		return nil // this process was still waiting for the lock
	}
	return err
}

func importPages(ctx context.Context, lock *locker.Lock) error {
	tick := time.Tick(time.Second)
	for page := range 90 {
		select {
		case <-tick:
			slog.Info("imported", "page", page, "token", lock.Token()) // real work sends the token with each write
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}
