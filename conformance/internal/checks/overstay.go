package checks

import (
	"fmt"
	"time"

	"github.com/locker/locker"
)

// maxOverstay limits what Capabilities.Expiry adds to a delay. Drivers give up on slower replies.
const maxOverstay = 5 * time.Second

// overstay is how much longer a delay must be because the server may keep a lock beyond its TTL. That
// time would make up for a timer that starts too early, or a Start that is read too late.
func (t *trial) overstay() time.Duration {
	if t.caps.Expiry > maxOverstay {
		return 0 // see skipIfExpiryHides
	}
	return t.caps.Expiry
}

// skipIfExpiryHides skips a check whose delays could not allow for Capabilities.Expiry.
func (t *trial) skipIfExpiryHides(what string) {
	if t.overstay() < t.caps.Expiry {
		t.Skipf("not exercised in full: the backend's Expiry is %v, and more than %v can hide %s",
			t.caps.Expiry, maxOverstay, what)
	}
}

// exceedsTTL reports whether a server has more time left for a lease than the backend declares.
func (t *trial) exceedsTTL(remaining time.Duration, lease locker.Lease) bool {
	return remaining > lease.TTL+t.caps.Granularity+t.caps.Expiry
}

// declared names the fields that allow a Remaining beyond the TTL, for a failure's message.
func (t *trial) declared() string {
	return fmt.Sprintf("Capabilities.Expiry is %v, and Granularity is %v", t.caps.Expiry, t.caps.Granularity)
}
