package backend

import (
	"sync"
	"time"
)

// FinishedFor is how long [Finished] remembers a request. It covers client libraries' own retries.
const FinishedFor = 15 * time.Second

// Finished remembers the IDs of released and withdrawn requests, so that a repeated Release succeeds
// and a late Acquire is refused. The zero value is ready, and is safe for concurrent use.
type Finished struct {
	mu    sync.Mutex
	added map[string]time.Time
	order []string // the keys of added, oldest first
}

// Add records that the request has finished.
func (f *Finished) Add(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prune()
	if _, ok := f.added[id]; ok {
		return
	}
	if f.added == nil {
		f.added = make(map[string]time.Time)
	}
	f.added[id] = time.Now()
	f.order = append(f.order, id)
}

// Has reports whether the request finished within the last [FinishedFor].
func (f *Finished) Has(id string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.prune()
	_, ok := f.added[id]
	return ok
}

func (f *Finished) prune() {
	for len(f.order) > 0 && time.Since(f.added[f.order[0]]) > FinishedFor {
		delete(f.added, f.order[0])
		f.order = f.order[1:]
	}
}
