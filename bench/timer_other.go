//go:build !linux

package main

import "time"

// A preciseTimer uses the runtime's timers, which kqueue does not round to milliseconds.
type preciseTimer struct{}

func newPreciseTimer() (preciseTimer, error) { return preciseTimer{}, nil }

func (preciseTimer) Close() error { return nil }

func (preciseTimer) sleepUntil(due time.Time) error {
	<-time.NewTimer(time.Until(due)).C
	return nil
}
