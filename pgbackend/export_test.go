package pgbackend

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
