package casbackend

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
)

// broken changes the results of a Store.
type broken struct {
	*memStore
	get      func(*Entry)
	put      func(*Version)
	requests int
}

func (s *broken) Get(ctx context.Context, key string) (Entry, error) {
	s.requests++
	e, err := s.memStore.Get(ctx, key)
	if s.get != nil {
		s.get(&e)
	}
	return e, err
}

func (s *broken) Put(ctx context.Context, key string, old Version, rec Record) (Version, error) {
	s.requests++
	version, err := s.memStore.Put(ctx, key, old, rec)
	if s.put != nil {
		s.put(&version)
	}
	return version, err
}

func (s *broken) Watch(context.Context, string, Version) error { return nil }

func (s *broken) List(context.Context, string) ([]Entry, string, error) { return s.all(), "more", nil }

func (s *broken) Expired(context.Context, time.Duration) ([]Entry, error) { return s.all(), nil }

func (s *broken) Renew(context.Context, []Entry) ([]Version, error) { return nil, nil }

func (f fixture) wantText(got any, want string) {
	f.Helper()
	if !strings.Contains(slog.AnyValue(got).String(), want) {
		f.Errorf("got %v, want %q", got, want)
	}
}

func TestBrokenStoreFailsAcquire(t *testing.T) {
	for want, store := range map[string]*broken{
		"did not set Entry.Now": {get: func(e *Entry) { e.Now = time.Time{} }},
		"without a version":     {get: func(e *Entry) { e.Version = "" }},
		"negative TTL":          {get: func(e *Entry) { e.TTL = -1 }},
		"empty or unchanged":    {put: func(v *Version) { *v = "" }},
		"cache or a replica":    {get: func(e *Entry) { e.Version = "stale" }},
	} {
		run(t, func(f fixture) {
			store.memStore = f.store
			b := f.open(struct{ Store }{store})
			f.want(f.b.Release(f.Context(), f.acquire(f.b, "k")), nil)
			_, err := b.Acquire(f.Context(), request("k"))
			f.wantText(err, want)
			if store.requests > 110 {
				f.Errorf("%s: %d requests", want, store.requests)
			}
		})
	}
}

func TestRepeatedVersionEndsLease(t *testing.T) {
	run(t, func(f fixture) {
		store := &broken{memStore: f.store}
		b := f.open(struct{ Store }{store})
		lease := f.acquire(b, "k")
		f.acquire(f.rival, "k")
		store.get = func(e *Entry) { e.Version = lease.State.(lastWrite).version }
		_, err := b.Extend(f.Context(), lease)
		f.want(err, locker.ErrLost)
		f.wantText(err, "a version was used twice")
	})
}

func TestBrokenOptionalMethods(t *testing.T) {
	run(t, func(f fixture) {
		var log strings.Builder
		store := &broken{memStore: f.store, get: func(e *Entry) { e.Now = e.Now.Truncate(time.Second) }}
		lease := f.acquire(f.b, "k")
		b, err := New(f.Context(), store, Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		f.want(err, nil)
		defer b.Close()
		f.wantText(&log, "Expired returned a record whose TTL has not passed")

		ctx, cancel := context.WithTimeout(f.Context(), 5*time.Second)
		defer cancel()
		_, err = b.Acquire(ctx, request("k"))
		f.want(err, locker.ErrHeld)
		if store.requests > 50 {
			f.Errorf("a Watcher that does not wait caused %d requests", store.requests)
		}
		f.wantText(&log, "whole seconds")

		_, err = b.Extend(f.Context(), lease)
		f.wantText(err, "one version for each entry")
		for _, err = range b.List(f.Context()) { // keeps the last error
		}
		f.wantText(err, "the same page")
	})
}
