//go:build !linux && !darwin

package clock

import "time"

// Boot reports false: no boot clock is known on this system.
func Boot() (time.Duration, bool) { return 0, false }

func inBubble() bool { return false }
