//go:build !linux && !darwin

package clock

import "time"

// Boot reports false: no boot clock is known on this system.
func Boot() (time.Duration, bool) { return 0, false }

// Suspend counts only if Go's monotonic clock counts it.
func system() Clock { return monotonic{epoch: time.Now()} }

func inBubble() bool { return false }
