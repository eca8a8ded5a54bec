package renewal

import (
	"time"

	"github.com/locker/locker/internal/pace"
)

// The timing of a renewal, as divisors of Term.Period. The times are for a TTL of 15 s.
const (
	momentDivisor       = 32 // 156 ms, in which a healthy server answers entries that are due together
	toleranceDivisor    = 8  // 625 ms, which a healthy server's replies stay well below
	timeoutDivisor      = 2  // 2.5 s, which leaves time for several more attempts
	firstBackoffDivisor = 16 // 312 ms, because most failures are brief
)

// maxBackoffGrowth limits the backoff to the timeout, so that a failing server is asked as often as a
// silent one.
const maxBackoffGrowth = firstBackoffDivisor / timeoutDivisor

// An outage may end just before a lease's deadline, so attempts become more frequent toward it.
// These divide the time that is left.
const (
	timeoutsBeforeDeadline = 3
	backoffsBeforeDeadline = 6
)

// Term describes a lease from one renewal to the next.
type Term struct {
	Start    time.Time     // when the request that granted or renewed the lease was sent
	Deadline time.Time     // when the lease ends unless it is renewed
	Interval time.Duration // from Start to the next renewal; 0 for no automatic renewal
	Period   time.Duration // the default Interval, of which all timeouts are fractions
	Shard    string        // the server or connection that renews the lease
}

// Overdue returns the time by which the next renewal should have succeeded.
func (t Term) Overdue() time.Time {
	due := t.Start.Add(t.Interval)
	return due.Add(t.timeout(due))
}

// moment returns the longest delay that is no sign of a queue.
func (t Term) moment() time.Duration { return t.Period / momentDivisor }

// tolerance returns the shortest silence that says anything about the server.
func (t Term) tolerance() time.Duration { return t.Period / toleranceDivisor }

// window returns how much of the server's work a shard may have in flight: a seventh of the TTL, because
// replies routinely take up to an eighth. More would cost leases on a full server, where each must be
// sent that much sooner. But a distant server's window must exceed its round trip.
func (t Term) window(roundTrip time.Duration) time.Duration {
	usable := 3 * t.Period // the TTL less any WithMargin
	return max(usable/7, roundTrip*5/4)
}

// timeout returns how long a request sent now may take before it is overdue.
func (t Term) timeout(now time.Time) time.Duration {
	left := t.Deadline.Sub(now)
	timeout := min(t.Period/timeoutDivisor, left/timeoutsBeforeDeadline)
	return max(timeout, t.tolerance())
}

// backoff returns the delay after a failure. It doubles with each earlier failure, and shrinks toward
// the deadline.
func (t Term) backoff(now time.Time, failures int) time.Duration {
	shortest := t.Period / firstBackoffDivisor
	backoff := pace.Backoff{Min: shortest, Max: shortest * maxBackoffGrowth}
	left := t.Deadline.Sub(now)
	delay := min(backoff.Delay(failures), left/backoffsBeforeDeadline)
	return pace.Jitter(max(delay, shortest))
}
