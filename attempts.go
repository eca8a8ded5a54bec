package locker

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// The timing of a release. T is the release timeout, 5 s by default. S is the stall timeout: 15 s, or T
// after WithReleaseTimeout.
//
//	                          retries errors  waits for a silent server          see
//	Release, and that of Do   for T           until the lock's deadline,         release.go
//	                                          but at least T and at most S
//	withdrawal of an acquire  for T           for S, but after T not past Close  withdraw.go
//	cleanup of an ended lock  for T           for T                              cleanup.go
//
// Time in a cleanup queue counts, unless the lease has expired. An attempt may take T/3. After two have
// timed out, it may take 2/3 of the TTL, up to 10 s, if that is longer. The pauses between attempts grow
// from T/500 to T/8.
//
// Without WithReleaseTimeout, a Do whose context has ended stops waiting for its release 1 s after that
// began, and the release goes on in the background; see release_own.go.
const (
	// attemptsPerTimeout divides the release timeout, so that an attempt that hangs on a dead
	// connection leaves time for two more.
	attemptsPerTimeout = 3
	// defaultStallTimeout outlasts any stall that a lock with the default TTL survives.
	defaultStallTimeout = defaultTTL
)

// The pauses between a release's attempts, as divisors of the release timeout.
const (
	firstRetryDivisor = 500 // the first retry is prompt, because a stale connection is the usual cause
	lastRetryDivisor  = 8   // later ones stay frequent enough to notice a recovery in time
)

// attempts times the attempts of one release or transfer. It gives a server that is silent more time
// than one that returns errors, because the first may only be slow or paused.
type attempts struct {
	short, long time.Duration // limits for one attempt
	waits       bool          // the caller has set a wait

	retryUntil time.Time // no attempt follows a prompt failure after this
	deadline   time.Time // every attempt has ended by then

	sent     time.Time // when the latest attempt began
	timeouts int       // how many have used up the short limit
}

// newAttempts starts the attempts for a lease that is worth waiting for during validFor. They go on
// for the release timeout, or for wait if that is longer.
func (s *settings) newAttempts(wait, validFor time.Duration) attempts {
	now := time.Now()
	retryFor := max(wait, s.releaseTimeout)
	short := s.releaseTimeout / attemptsPerTimeout
	return attempts{
		short:      short,
		long:       max(short, min(s.ttl, defaultStallTimeout)*2/3), // a repeat still finds a lease whose reply was lost
		waits:      wait > s.releaseTimeout,
		retryUntil: now.Add(retryFor),
		deadline:   now.Add(max(retryFor, min(s.stallTimeout, validFor))),
	}
}

// begin returns the limit for the next attempt. If short ones keep timing out, the cause is probably
// the server, and more of them would only add load. In case it is the network, a wait still ends with
// two short ones.
func (a *attempts) begin(ctx context.Context) time.Duration {
	a.sent = time.Now()
	left := a.deadline.Sub(a.sent)
	short := min(a.short, left)
	if a.timeouts < attemptsPerTimeout-1 {
		return short
	}
	if end, ok := ctx.Deadline(); ok {
		left = min(left, end.Sub(a.sent))
	}
	if a.waits {
		left -= 2 * a.short
	}
	return max(short, min(a.long, left))
}

// retryAfter records that the attempt has failed, and reports whether another may follow after delay.
func (a *attempts) retryAfter(delay time.Duration) bool {
	took := time.Since(a.sent)
	if took >= a.short {
		a.timeouts++
	}
	if took > pace.Silence {
		return delay < time.Until(a.deadline)
	}
	return delay < time.Until(a.retryUntil)
}
