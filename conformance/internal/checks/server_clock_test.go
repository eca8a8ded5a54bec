package checks

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

// The server keeps each lease for longer than its TTL, and reports the true remaining time.
func TestLongerLeaseIsNotAClientClock(t *testing.T) {
	for _, margin := range []time.Duration{0, 140 * time.Millisecond, 400 * time.Millisecond, 5 * time.Second} {
		faketime.Test(t, func(t *testing.T) {
			longer := ttlAtServer(func(d time.Duration) time.Duration { return d + margin })
			s := newTestSuite(t, faultyLocker{server: always(longer)}.harness(t))
			saw(t, s.once(t.Context(), checksNamed(t, "server-decides-expiry")[0]), Passed)
		})
	}
}
