// Package clock measures elapsed time, including time that the machine spends suspended.
//
// Go's monotonic clock stops during suspend on Linux (https://go.dev/issue/24595) and macOS, while
// leases keep expiring. A client that relied on it would wake up believing in expired locks. The
// system's boot clock keeps running, but time.Time and timers cannot use it. This package reads
// both clocks and takes the larger difference.
package clock

import "time"

// Reading is one look at both clocks.
type Reading struct {
	Mono time.Time     // with its monotonic reading
	Boot time.Duration // since some fixed moment, suspend included
}

// Clock makes readings.
type Clock interface {
	Now() Reading
}

// tolerance is how far the clocks of two readings may seem to part without any suspend: each reading looks at them one
// after the other, at most narrow apart.
const (
	narrow    = time.Millisecond
	tolerance = 2 * narrow
)

// Since tells how much time has passed between start and r, where start was read from the monotonic clock near the
// time of from. A suspend between from and start counts although it was before start: that errs on the side of
// more elapsed time, which for a lease is the safe one.
func (r Reading) Since(start time.Time, from Reading) time.Duration {
	mono := r.Mono.Sub(start)
	boot := r.Boot - from.Boot - start.Sub(from.Mono)
	return max(mono, boot)
}

// Parted tells whether the machine was suspended between from and r.
func (r Reading) Parted(from Reading) bool {
	return r.Boot-from.Boot-r.Mono.Sub(from.Mono) > tolerance
}

// System returns the machine's clocks. Called inside a testing/synctest bubble it returns the bubble's clock alone:
// time.Now is fake there and the boot clock is not. The readings of all clocks that it returns in one process, or in
// one bubble, can be compared with each other.
func System() Clock {
	if inBubble() {
		return monotonic{}
	}
	return system()
}

// monotonic is a clock for which suspend does not exist.
type monotonic struct{}

// epoch is the same for every monotonic clock. A gap between two epochs would look like a suspend.
var epoch = time.Now()

func (monotonic) Now() Reading {
	now := time.Now()
	return Reading{Mono: now, Boot: now.Sub(epoch)}
}
