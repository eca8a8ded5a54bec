package pgbackend

import (
	"context"

	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/clock"
)

// SetClock replaces the clock by which leases start and expire.
func (b *Backend) SetClock(c clock.Clock) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.clock = c
}

// StopExpiryTimers simulates a process so busy that its timers are late.
func (b *Backend) StopExpiryTimers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.requests {
		r.grant.expiry.Stop()
	}
}

// FireExpiryTimers simulates timers that were set before the latest renewal.
func (b *Backend) FireExpiryTimers() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.requests {
		r.grant.expiry.Reset(0)
	}
}

// AttemptFailed reports whether the request with this ID has seen an attempt fail.
func (b *Backend) AttemptFailed(id string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.requests[id]
	return r != nil && r.err != nil
}

// InKnownOutage reports whether a new call would make only one attempt.
func (b *Backend) InKnownOutage(ctx context.Context) (known bool) {
	_ = b.outages.Do(ctx, func(ctx context.Context) error {
		known = outage.Known(ctx)
		return nil
	})
	return known
}
