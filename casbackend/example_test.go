package casbackend_test

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// mapStore is the smallest Store.
type mapStore struct {
	mu      sync.Mutex
	entries map[string]casbackend.Entry
}

func (s *mapStore) Get(_ context.Context, key string) (casbackend.Entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[key]
	e.Now = time.Now()
	return e, nil
}

func (s *mapStore) Put(_ context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[key].Version != old {
		return "", casbackend.ErrConflict
	}
	version := casbackend.Version(rand.Text())
	s.entries[key] = casbackend.Entry{Record: rec, Version: version, Written: time.Now()}
	return version, nil
}

func ExampleNew() {
	ctx := context.Background()
	store := &mapStore{entries: map[string]casbackend.Entry{}}
	backend, err := casbackend.New(ctx, store, casbackend.Options{Name: "map"})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	client, err := locker.New(backend, locker.WithHolder("billing"))
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoice/42", func(ctx context.Context, lock *locker.Lock) error {
		held, err := backend.Inspect(ctx, lock.Key())
		fmt.Println(held.Key, "is held by", held.Holder)
		return err
	})
	if err != nil {
		log.Fatal(err)
	}
	// Output: invoice/42 is held by billing
}

func ExampleLimiter() {
	store := &mapStore{entries: map[string]casbackend.Entry{}}
	limiter := casbackend.NewLimiter(2*time.Second, nil) // or an http.Client's CloseIdleConnections
	defer limiter.Close()

	// A Store's Put would send its request like this.
	put := func(ctx context.Context, key string, old casbackend.Version, rec casbackend.Record) (casbackend.Version, error) {
		return casbackend.Send(ctx, limiter, old != "", func(ctx context.Context) (casbackend.Version, error) {
			return store.Put(ctx, key, old, rec)
		})
	}
	_, err := put(context.Background(), "key", "stale", casbackend.Record{})
	fmt.Println(err)
	// Output: casbackend: version conflict
}

func ExampleLimiter_Repeat() {
	limiter := casbackend.NewLimiter(2*time.Second, nil)
	defer limiter.Close()

	replies := []error{fmt.Errorf("HTTP 503: %w", casbackend.ErrTransient), nil}
	err := limiter.Repeat(context.Background(), func(context.Context) error {
		reply := replies[0] // a Store's Get would call Send here
		replies = replies[1:]
		fmt.Println(reply)
		return reply
	})
	fmt.Println("result:", err)
	// Output:
	// HTTP 503: casbackend: transient error
	// <nil>
	// result: <nil>
}

func ExampleLimiter_SetProbe() {
	store := &mapStore{entries: map[string]casbackend.Entry{}}
	limiter := casbackend.NewLimiter(2*time.Second, nil)
	defer limiter.Close()
	limiter.SetProbe(func(ctx context.Context) error {
		// An HTTP store would call CloseIdleConnections here.
		_, err := store.Get(ctx, "probe")
		return err
	})

	silent := true
	err := limiter.Repeat(context.Background(), func(ctx context.Context) error {
		_, err := casbackend.Send(ctx, limiter, false, func(ctx context.Context) (casbackend.Entry, error) {
			if silent { // the first connection never replies
				silent = false
				<-ctx.Done()
				return casbackend.Entry{}, ctx.Err()
			}
			return store.Get(ctx, "key")
		})
		return err
	})
	fmt.Println(err)
	// Output: <nil>
}

func ExampleBackend_Forget() {
	ctx := context.Background()
	backend, err := casbackend.New(ctx, &mapStore{entries: map[string]casbackend.Entry{}}, casbackend.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()

	if err := backend.Forget(ctx, "upload/42"); errors.Is(err, errors.ErrUnsupported) {
		fmt.Println("this store is not a Pruner")
	}
	// Output: this store is not a Pruner
}
