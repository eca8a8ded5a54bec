package sqlbackend

import (
	"hash/crc32"
	"sync"
	"time"
)

// contendedFor is how long a key counts as contended after it was last found held.
const contendedFor = 15 * time.Second

// contendedKeys remembers the keys that mariaDBGrant has found held. That statement locks the holder's row
// even if it changes nothing, and a renewal or a release that meets the lock must try again. So those keys
// are read first.
//
// Its size is fixed. Keys that share a slot are all read first, which only costs a statement.
type contendedKeys struct {
	mu    sync.Mutex
	until [1024]time.Time
}

func (c *contendedKeys) slot(key string) *time.Time {
	return &c.until[crc32.ChecksumIEEE([]byte(key))%uint32(len(c.until))]
}

func (c *contendedKeys) add(key string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	*c.slot(key) = time.Now().Add(contendedFor)
}

func (c *contendedKeys) has(key string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Now().Before(*c.slot(key))
}

// prolong is add for a key that is already contended. Any other may have been read by its own holder.
func (c *contendedKeys) prolong(key string) {
	if c.has(key) {
		c.add(key)
	}
}
