package clock

import "golang.org/x/sys/unix"

// On macOS, CLOCK_MONOTONIC_RAW keeps running during sleep and otherwise ticks with Go's clock.
// CLOCK_MONOTONIC follows frequency adjustments, and that drift would look like a suspend.
// See clock_gettime(3).
const bootClock = unix.CLOCK_MONOTONIC_RAW
