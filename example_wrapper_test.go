package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// logged is a wrapper that prints each release and renewal. It keeps every feature of its backend.
type logged struct{ locker.Locker }

func (w *logged) Release(ctx context.Context, lease locker.Lease) error {
	fmt.Println("release", lease.Key)
	return w.Locker.Release(ctx, lease)
}

func (w *logged) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	fmt.Println("extend", lease.Key)
	return w.Locker.Extend(ctx, lease)
}

// Unwrap passes on most optional interfaces. That is safe because the wrapper changes no key or lease.
func (w *logged) Unwrap() locker.Locker { return w.Locker }

// BatchLimit passes on the backend's batches, unless another type has wrapped or embedded w.
func (w *logged) BatchLimit(l locker.Locker) int {
	backend, ok := w.Locker.(locker.BatchExtender)
	if !ok || l != w {
		return 0
	}
	return backend.BatchLimit(w.Locker)
}

// ExtendBatch does for each lease what Extend does. A Client calls it only if BatchLimit allows it.
func (w *logged) ExtendBatch(ctx context.Context, leases []locker.Lease) []locker.ExtendResult {
	for _, lease := range leases {
		fmt.Println("extend", lease.Key)
	}
	return w.Locker.(locker.BatchExtender).ExtendBatch(ctx, leases)
}

// RefusesFor passes on the backend's refusals. That is safe if the wrapper's Acquire makes one call
// and has no other effect.
func (w *logged) RefusesFor(l locker.Locker) bool {
	backend, ok := w.Locker.(locker.Refuser)
	return ok && l == w && backend.RefusesFor(w.Locker)
}

// A wrapper embeds the Locker interface, overrides the methods that it needs, and forwards the rest.
func Example_wrapper() {
	ctx := context.Background()
	backend, err := locker.OpenLocker(ctx, "mem://wrapped", locker.Config{})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	client, err := locker.New(&logged{backend}, locker.WithHolder("worker 1"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "report", func(ctx context.Context, lock *locker.Lock) error {
		holding, err := client.Inspect(ctx, "report") // reaches the backend through Unwrap
		if err != nil {
			return err
		}
		fmt.Println("held by", holding.Holder)
		return lock.Extend(ctx)
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output:
	// held by worker 1
	// extend report
	// release report
}

// fullServer is a backend whose server rejects every request.
type fullServer struct{ locker.Locker }

func (*fullServer) Acquire(context.Context, locker.Request) (locker.Lease, error) {
	return locker.Lease{}, errors.Join(locker.ErrRefused, locker.ErrUnavailable)
}

func (b *fullServer) RefusesFor(l locker.Locker) bool { return l == b }

// The Client does not withdraw a refused request, so the wrapper prints nothing.
func ExampleRefuser() {
	client, err := locker.New(&logged{&fullServer{membackend.NewStore().Locker()}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	_, err = client.Acquire(context.Background(), "report")
	fmt.Println(errors.Is(err, locker.ErrUnavailable))
	// Output: true
}
