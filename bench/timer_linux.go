package main

import (
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A preciseTimer sleeps on a timerfd. On Linux, the runtime's timers fire up to a millisecond late,
// which is half of a 2 ms round trip.
type preciseTimer struct {
	*os.File
	fd int
}

func newPreciseTimer() (preciseTimer, error) {
	fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC)
	if err != nil {
		return preciseTimer{}, os.NewSyscallError("timerfd_create", err)
	}
	return preciseTimer{os.NewFile(uintptr(fd), "timerfd"), fd}, nil
}

func (t preciseTimer) sleepUntil(due time.Time) error {
	d := time.Until(due)
	if d <= 0 {
		return nil
	}
	spec := unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}
	if err := unix.TimerfdSettime(t.fd, 0, &spec, nil); err != nil {
		return os.NewSyscallError("timerfd_settime", err)
	}
	var expirations [8]byte
	_, err := t.Read(expirations[:])
	return err
}
