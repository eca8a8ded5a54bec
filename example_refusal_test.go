package locker_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/locker/locker"
	"github.com/locker/locker/membackend"
)

// fullServer is a backend whose server rejects every request.
type fullServer struct{ locker.Locker }

func (*fullServer) Acquire(context.Context, locker.Request) (locker.Lease, error) {
	return locker.Lease{}, errors.Join(locker.ErrRefused, locker.ErrUnavailable)
}

func (b *fullServer) RefusesFor(l locker.Locker) bool { return l == b }

// logged is a wrapper that prints each release.
type logged struct{ locker.Locker }

func (w *logged) Release(ctx context.Context, lease locker.Lease) error {
	fmt.Println("release", lease.Key)
	return w.Locker.Release(ctx, lease)
}

// RefusesFor passes on the backend's refusals. That is safe if the wrapper's Acquire makes one call
// and has no other effect.
func (w *logged) RefusesFor(l locker.Locker) bool {
	backend, ok := w.Locker.(locker.Refuser)
	return ok && l == w && backend.RefusesFor(w.Locker)
}

// The Client does not withdraw a refused request, so the wrapper prints nothing.
func ExampleRefuser() {
	client, err := locker.New(&logged{&fullServer{membackend.NewStore().Locker()}})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	_, err = client.Acquire(context.Background(), "report")
	fmt.Println(errors.Is(err, locker.ErrUnavailable))
	// Output: true
}
