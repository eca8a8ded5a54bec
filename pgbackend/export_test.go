package pgbackend

// StopExpiryTimers simulates a process so busy that its timers are late.
func (b *Backend) StopExpiryTimers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.requests {
		r.grant.expiry.Stop()
	}
}

// AttemptFailed reports whether the request with this ID has seen an attempt fail.
func (b *Backend) AttemptFailed(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.requests[id]
	return r != nil && r.err != nil
}
