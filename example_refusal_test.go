package locker_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/locker/locker"
	"github.com/locker/locker/filebackend"
)

// logged is a wrapper that prints each request.
type logged struct{ locker.Locker }

func (w *logged) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	fmt.Println("acquire", req.Key)
	return w.Locker.Acquire(ctx, req)
}

func (w *logged) RefusesFor(l locker.Locker) bool {
	backend, ok := w.Locker.(locker.Refuser)
	return ok && l == w && backend.RefusesFor(w.Locker)
}

// A wrapper whose Acquire makes one call, and has no other effect, can pass on the backend's refusals.
func ExampleRefuser() {
	dir, err := os.MkdirTemp("", "locks")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	backend, err := filebackend.New(context.Background(), dir)
	if err != nil {
		log.Print(err)
		return
	}
	defer backend.Close()

	wrapper := &logged{backend}
	fmt.Println(backend.RefusesFor(wrapper), wrapper.RefusesFor(wrapper))
	// Output: false true
}
