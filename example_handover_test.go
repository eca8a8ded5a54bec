package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// twoProcesses returns two Clients of one server.
func twoProcesses() (a, b *locker.Client) {
	store := membackend.NewStore()
	a, errA := locker.New(store.Locker())
	b, errB := locker.New(store.Locker())
	if err := errors.Join(errA, errB); err != nil {
		log.Fatal(err)
	}
	return a, b
}

// A handler locks an order, and a worker finishes it. The message is delivered twice.
func ExampleLock_Detach() {
	api, worker := twoProcesses()
	defer api.Shutdown(context.Background())
	defer worker.Shutdown(context.Background())
	var message locker.Ticket
	enqueue := func(ticket locker.Ticket) error { message = ticket; return nil } //nolint:unparam // a real queue can fail
	ship := func(_ context.Context, token uint64) error {
		fmt.Println("shipping with token", token)
		return nil
	}

	handle := func(ctx context.Context) error {
		lock, err := api.Acquire(ctx, "order/42", locker.WithNoWait())
		if err != nil {
			return err
		}
		defer func() { _ = lock.Release(ctx) }() // does nothing after Detach
		ticket, err := lock.Detach(ctx, time.Hour)
		if err != nil {
			return err
		}
		return enqueue(ticket)
	}
	process := func(ctx context.Context, ticket locker.Ticket) error {
		return worker.DoAttached(ctx, ticket, func(ctx context.Context, lock *locker.Lock) error {
			return ship(ctx, lock.Token())
		})
	}

	ctx := context.Background()
	fmt.Println(handle(ctx))
	fmt.Println(process(ctx, message))
	fmt.Println(errors.Is(process(ctx, message), locker.ErrTicketGone))
	// Output:
	// <nil>
	// shipping with token 1
	// <nil>
	// true
}

// detached returns the ticket of a new lock.
func detached(ctx context.Context, client *locker.Client, key string) locker.Ticket {
	lock, err := client.Acquire(ctx, key)
	if err != nil {
		log.Fatal(err)
	}
	ticket, err := lock.Detach(ctx, time.Minute)
	if err != nil {
		log.Fatal(err)
	}
	return ticket
}

// An attached lock has a TTL of its own.
func ExampleClient_Attach() {
	ctx := context.Background()
	sender, receiver := twoProcesses()
	defer sender.Shutdown(context.Background())
	defer receiver.Shutdown(context.Background())

	lock, err := receiver.Attach(ctx, detached(ctx, sender, "import"), locker.WithTTL(time.Hour))
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = lock.Release(ctx) }()
	fmt.Println(lock.Key(), time.Until(lock.Deadline()) > 30*time.Minute)
	// Output: import true
}

func ExampleClient_DoAttached() {
	ctx := context.Background()
	sender, receiver := twoProcesses()
	defer sender.Shutdown(context.Background())
	defer receiver.Shutdown(context.Background())

	err := receiver.DoAttached(ctx, detached(ctx, sender, "import"), func(_ context.Context, lock *locker.Lock) error {
		fmt.Println("working on", lock.Key())
		return nil
	})
	fmt.Println(err)
	// Output:
	// working on import
	// <nil>
}

// Any process can end a ticket's lock without attaching it.
func ExampleTicket() {
	ctx := context.Background()
	sender, other := twoProcesses()
	defer sender.Shutdown(context.Background())
	defer other.Shutdown(context.Background())

	ticket := detached(ctx, sender, "deploy")
	fmt.Println(ticket.Key(), ticket.Token())
	fmt.Println(other.Break(ctx, ticket.Key(), ticket.Token()))
	// Output:
	// deploy 1
	// <nil>
}

// A queue delivers a message until the worker returns nil. The work fails once, and then a worker dies.
func ExampleWithKeepTicket() {
	ctx := context.Background()
	api, worker := twoProcesses()
	defer api.Shutdown(context.Background())
	defer worker.Shutdown(context.Background())
	gatewayErr := errors.New("the gateway is down")
	shipped := make(map[string]bool)
	shipOnce := func(_ context.Context, lock *locker.Lock) error {
		if gatewayErr == nil && !shipped[lock.Key()] {
			shipped[lock.Key()] = true
			fmt.Println("shipping", lock.Key())
		}
		return gatewayErr
	}
	process := func(ticket locker.Ticket) error {
		err := worker.DoAttached(ctx, ticket, shipOnce, locker.WithKeepTicket(time.Hour))
		if errors.Is(err, locker.ErrTicketGone) { // a worker has died, or the message is a duplicate
			err = worker.Do(ctx, ticket.Key(), shipOnce, locker.WithNoWait())
		}
		return err // unless it is nil, the queue delivers the message again
	}

	ticket := detached(ctx, api, "order/1")
	fmt.Println(process(ticket))
	gatewayErr = nil
	fmt.Println(process(ticket))
	fmt.Println(process(ticket))

	ticket = detached(ctx, api, "order/2")
	dead, err := api.Attach(ctx, ticket)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(errors.Is(process(ticket), locker.ErrHeld))
	_ = dead.Release(ctx) // as when its TTL ends
	fmt.Println(process(ticket))
	// Output:
	// the gateway is down
	// shipping order/1
	// <nil>
	// <nil>
	// true
	// shipping order/2
	// <nil>
}
