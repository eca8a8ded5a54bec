package filebackend

import (
	"maps"
	"sync"
	"time"
)

// unexpired remembers until when the leases that a Backend has granted should last. If one is gone
// before then, it was transferred or revoked, perhaps by another process, and a late copy of its
// request must not be granted again. The zero value is ready, and is safe for concurrent use.
type unexpired struct {
	mu      sync.Mutex
	until   map[string]time.Duration // on the boot clock, by request ID
	pruneAt int                      // the size at which expired entries are removed
}

// keep remembers the request until at least the given time.
func (u *unexpired) keep(id string, until time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := bootNow()
	if u.until == nil {
		u.until = make(map[string]time.Duration)
	}
	if len(u.until) >= u.pruneAt {
		maps.DeleteFunc(u.until, func(_ string, end time.Duration) bool { return end <= now })
		u.pruneAt = 2*len(u.until) + 1
	}
	u.until[id] = max(u.until[id], until)
}

func (u *unexpired) has(id string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.until[id] > bootNow()
}

func (u *unexpired) forget(id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.until, id)
}
