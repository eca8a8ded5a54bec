package redisbackend

import "time"

// SubscriptionRefused reports whether waiters poll because the server refuses SUBSCRIBE.
func (b *Backend) SubscriptionRefused() bool { return b.hub.Refused() }

// SetHandoffWindow must be called before the first Acquire.
func (b *Backend) SetHandoffWindow(d time.Duration) { b.handoffWindow = d }
