package locker

import (
	"strings"
	"sync"
)

// Guard protects a resource in this process from writes with stale fencing tokens. Backends provide
// guards for the data on their servers. The zero value is ready to use, and a Guard is safe for
// concurrent use.
type Guard struct {
	mu     sync.Mutex
	newest map[string]*guarded
}

// guarded is the state of one key.
type guarded struct {
	mu    sync.Mutex // held during a write
	token uint64     // the highest so far
}

// Do calls write and returns its result, unless the Guard has seen a higher token for key. In that
// case it returns an error matching [ErrStaleToken]. Calls for one key run one at a time.
//
// Do records the token even if write fails. A Guard never forgets a key, so its memory grows with
// the number of keys.
func (g *Guard) Do(key string, token uint64, write func() error) error {
	key = strings.Clone(key)
	g.mu.Lock()
	if g.newest == nil {
		g.newest = make(map[string]*guarded)
	}
	k, ok := g.newest[key]
	if !ok {
		k = new(guarded)
		g.newest[key] = k
	}
	g.mu.Unlock()

	k.mu.Lock()
	defer k.mu.Unlock()
	if token < k.token {
		return &Error{Op: "guard", Key: key, Err: ErrStaleToken}
	}
	k.token = token
	return write()
}
