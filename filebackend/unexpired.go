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
	until   map[requestKey]time.Duration // on the boot clock
	pruneAt int                          // the size at which expired entries are removed
}

// requestKey identifies a request. A caller may use one ID for several keys.
type requestKey struct{ key, id string }

// keep remembers the request until at least the given time.
func (u *unexpired) keep(key, id string, until time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	now := bootNow()
	if u.until == nil {
		u.until = make(map[requestKey]time.Duration)
	}
	if len(u.until) >= u.pruneAt {
		maps.DeleteFunc(u.until, func(_ requestKey, end time.Duration) bool { return end <= now })
		u.pruneAt = 2*len(u.until) + 1
	}
	request := requestKey{key, id}
	u.until[request] = max(u.until[request], until)
}

func (u *unexpired) has(key, id string) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.until[requestKey{key, id}] > bootNow()
}

func (u *unexpired) forget(key, id string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.until, requestKey{key, id})
}
