package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/locker/locker"
)

// connect opens the backend, retrying an outage for up to wait. It returns the time that is left to
// wait for the lock. Unlike locker.WithConnectWait it never cuts an attempt short, so that a very
// short --wait still gets a free lock.
func connect(ctx context.Context, url string, wait time.Duration) (locker.Locker, time.Duration, error) {
	deadline := time.Now().Add(wait)
	for delay := 50 * time.Millisecond; ; delay = min(2*delay, time.Second) {
		l, err := openLocker(ctx, url)
		left := time.Until(deadline)
		outage := errors.Is(err, locker.ErrUnavailable) || errors.Is(err, context.DeadlineExceeded)
		if !outage || left <= 0 {
			return l, max(left, min(wait, time.Second)), err
		}
		select {
		case <-time.NewTimer(min(delay/2+rand.N(delay), left)).C:
		case <-ctx.Done():
			return nil, 0, err
		}
	}
}
