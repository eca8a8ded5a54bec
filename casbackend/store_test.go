package casbackend

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"time"
)

// memStore implements Store and all optional interfaces.
type memStore struct {
	mu      sync.Mutex
	entries map[string]Entry
	floor   uint64
	skew    time.Duration            // of its clock
	changed map[string]chan struct{} // closed by the next Put

	scans, renewals atomic.Int64 // calls of Expired and Renew
}

func newMemStore() *memStore {
	return &memStore{entries: map[string]Entry{}, changed: map[string]chan struct{}{}}
}

func (s *memStore) now() time.Time { return time.Now().Add(s.skew) }

func (s *memStore) setSkew(skew time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.skew = skew
}

func (s *memStore) Get(_ context.Context, key string) (Entry, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e, ok := s.entries[key]
	if !ok {
		e.Token = s.floor
	}
	e.Now = s.now()
	return e, nil
}

func (s *memStore) Put(_ context.Context, key string, old Version, rec Record) (Version, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.entries[key].Version != old || old == "" && rec.Token <= s.floor {
		return "", ErrConflict
	}
	s.entries[key] = Entry{Record: rec, Key: key, Version: Version(rand.Text()), Written: s.now()}
	if changed, ok := s.changed[key]; ok {
		close(changed)
		delete(s.changed, key)
	}
	return s.entries[key].Version, nil
}

func (s *memStore) Renew(ctx context.Context, entries []Entry) ([]Version, error) {
	s.renewals.Add(1)
	versions := make([]Version, len(entries))
	for i, e := range entries {
		if stored, _ := s.Get(ctx, e.Key); stored.held() && stored.Record == e.Record {
			versions[i], _ = s.Put(ctx, e.Key, stored.Version, e.Record)
		}
	}
	return versions, nil
}

func (s *memStore) Watch(ctx context.Context, key string, seen Version) error {
	s.mu.Lock()
	if s.changed[key] == nil {
		s.changed[key] = make(chan struct{})
	}
	changed, current := s.changed[key], s.entries[key].Version
	s.mu.Unlock()
	if current == seen {
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (s *memStore) all() (entries []Entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		e.Now = s.now()
		entries = append(entries, e)
	}
	return entries
}

func (s *memStore) List(context.Context, string) ([]Entry, string, error) { return s.all(), "", nil }

func (s *memStore) Expired(_ context.Context, age time.Duration) (batch []Entry, _ error) {
	s.scans.Add(1)
	for _, e := range s.all() {
		if e.Now.Sub(e.Written) > e.TTL+age && len(batch) < 100 {
			batch = append(batch, e)
		}
	}
	return batch, nil
}

func (s *memStore) Delete(_ context.Context, entries []Entry, floor uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.floor = max(s.floor, floor)
	for _, e := range entries {
		if s.entries[e.Key].Version == e.Version {
			delete(s.entries, e.Key)
		}
	}
	return nil
}
