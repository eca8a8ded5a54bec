//go:build linux || darwin

package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// Boot reads the boot clock, which all processes of the host share. It includes time spent
// suspended and cannot be set. Boot reports false if the system has no such clock.
func Boot() (time.Duration, bool) { return read(bootClock) }

// inBubble recognises the fake time of testing/synctest: only there is time.Now not between two readings of the
// system's own wall clock. A step of the wall clock could look the same once, but not three times in a row.
func inBubble() bool {
	for range 3 {
		before, ok := read(unix.CLOCK_REALTIME)
		now := time.Duration(time.Now().UnixNano())
		after, _ := read(unix.CLOCK_REALTIME)
		if !ok || before <= now && now <= after {
			return false
		}
	}
	return true
}

func read(id int32) (time.Duration, bool) {
	var ts unix.Timespec
	err := unix.ClockGettime(id, &ts)
	return time.Duration(ts.Nano()), err == nil
}
