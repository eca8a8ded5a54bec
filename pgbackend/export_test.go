package pgbackend

import "time"

// GiveSessions says how many locks a session is given while others can be had, before there are any.
func (b *Backend) GiveSessions(locks int) { b.full = locks }

// Queued is how many requests wait for a key within the process.
func (b *Backend) Queued(key string) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	if e := b.keys[key]; e != nil {
		return len(e.queue)
	}
	return 0
}

// Oversleep has the timers that look for expired leases not run when they are due, as in a busy process.
func (b *Backend) Oversleep() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, hs := range b.holders {
		for _, h := range hs {
			h.due = time.Now().Add(forever)
			h.expiry.Reset(forever)
		}
	}
}
