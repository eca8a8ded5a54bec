//go:build (linux || darwin) && !locker_portable

package clock

import "time"

func system() Clock {
	if _, ok := Boot(); !ok {
		return monotonic{}
	}
	return boottime{}
}

type boottime struct{}

// Now reads the boot clock and then the monotonic one. It retries after a long gap, which would look
// like a suspend. In this order, a real suspend between the two counts against the lease.
func (boottime) Now() Reading {
	var r Reading
	for range 8 {
		before := time.Now()
		boot, _ := Boot()
		r = Reading{Mono: time.Now(), Boot: boot}
		if r.Mono.Sub(before) < narrow {
			break
		}
	}
	return r
}
