package checks

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// longTTL is the least TTL of a lease that must outlast a check, so that its key cannot become free by
// expiry. Checks use suite.long.
const longTTL = time.Minute

// lifetime is for how long a lease with the suite's TTL can keep its key. Checks wait in multiples of it.
func (s *suite) lifetime() time.Duration { return s.TTL + s.caps.Expiry }

// outlasting returns a TTL that outlasts a check.
func (s *suite) outlasting() time.Duration {
	const lifetimes = 8
	return max(longTTL, (lifetimes * s.lifetime()).Round(time.Second))
}

// allowed returns d, or the backend's longest TTL if that is less.
func (s *suite) allowed(d time.Duration) time.Duration { return min(d, s.longest) }

// excuseShortLeases turns a failure into a skip if a check may have outlasted its long leases, because the
// backend accepts no TTL that covers a few expiries.
func (s *suite) excuseShortLeases(r Result) Result {
	tooShort := s.long < 3*s.lifetime()
	mayHaveExpired := r.timing && !r.overstayed && r.Took > s.long
	if tooShort && mayHaveExpired {
		r.Outcome, r.Class, r.timing = Skipped, 0, false
		r.Seen += fmt.Sprintf("not exercised: the check took longer than the backend's longest TTL of %v; "+
			"lower Harness.TTL or Capabilities.Expiry\n", s.long)
	}
	return r
}

// measure sets the longest TTL and the round trip.
func (s *suite) measure(ctx context.Context, l locker.Locker) error {
	if err := s.findLongest(ctx, l); err != nil {
		return err
	}
	s.long = s.allowed(s.outlasting())
	for range 4 {
		if _, err := s.sample(ctx, l, s.long); err != nil {
			return err
		}
	}
	return nil
}

// findLongest asks for the longest TTL that a check needs. If the backend refuses it, findLongest
// searches for the backend's limit, to the second.
func (s *suite) findLongest(ctx context.Context, l locker.Locker) error {
	wanted := min(max(s.outlasting(), 20*s.TTL, 3*s.TTL+3*s.Cluster.Election), locker.MaxTTL)
	refused, err := s.sample(ctx, l, wanted)
	if !refused {
		s.longest = wanted
		return err
	}
	// With less than this, the leases that must outlast a check would expire during it.
	s.longest = min(max(defaultTTL, 5*s.TTL), longTTL)
	if _, err := s.sample(ctx, l, s.longest); err != nil {
		return err
	}
	for tooLong := wanted; tooLong-s.longest >= 2*time.Second; {
		middle := ((s.longest + tooLong) / 2).Round(time.Second)
		switch refused, err := s.sample(ctx, l, middle); {
		case refused:
			tooLong = middle
		case err != nil:
			return err
		default:
			s.longest = middle
		}
	}
	return nil
}

// sample acquires and releases a new key, and keeps the fastest Acquire as the round trip. It
// reports whether the error can be a refusal of the TTL, for which the contract has no sentinel.
func (s *suite) sample(ctx context.Context, l locker.Locker, ttl time.Duration) (refused bool, err error) {
	const failure = "conformance: cannot acquire and release a free key with a TTL of %v: %w"
	began := time.Now()
	lease, err := l.Acquire(ctx, locker.Request{Key: "conformance/" + rand.Text(), ID: rand.Text(), TTL: ttl, NoWait: true})
	took := time.Since(began)
	if err != nil {
		outage := ctx.Err() != nil || errors.Is(err, locker.ErrUnavailable)
		return !outage, fmt.Errorf(failure, ttl, err)
	}
	if err := l.Release(ctx, lease); err != nil {
		return false, fmt.Errorf(failure, ttl, err)
	}
	if s.rtt == 0 || took < s.rtt {
		s.rtt = took
	}
	return false, nil
}
