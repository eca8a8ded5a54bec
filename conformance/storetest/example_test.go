package storetest_test

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/conformance/storetest"
)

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
	s.entries[key] = casbackend.Entry{Record: rec, Version: casbackend.Version(rand.Text()), Written: time.Now()}
	return s.entries[key].Version, nil
}

func TestMapStore(t *testing.T) {
	t.Parallel()
	store := &mapStore{entries: map[string]casbackend.Entry{}}
	storetest.Run(t, storetest.Harness{
		Open: func(context.Context, *conformance.Network) (casbackend.Store, error) {
			return store, nil // a real Store connects with the Network's DialContext
		},
	})
}

func ExampleRun() {
	_ = func(t *testing.T) { // func TestStore(t *testing.T)
		store := &mapStore{entries: map[string]casbackend.Entry{}}
		storetest.Run(t, storetest.Harness{
			Open: func(context.Context, *conformance.Network) (casbackend.Store, error) { return store, nil },
		})
	}
}
