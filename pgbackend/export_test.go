package pgbackend

// StopExpiryTimers simulates a process so busy that its timers are late.
func (b *Backend) StopExpiryTimers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.requests {
		r.grant.expiry.Stop()
	}
}
