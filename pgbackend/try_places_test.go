package pgbackend

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/pgbackend/internal/pool"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

// With thousands of waiters, a connection dies while most tries are queued for a place.
func TestTryThatQueuedForAPlaceAwaitsTheLatest(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &Backend{tries: newTryPlaces()} // it has no room for locks, so a try ends where it would send
		ctx := t.Context()
		for range maxTries {
			b.tries.untimed <- struct{}{}
		}
		result := make(chan error)
		go func() { result <- b.tryMeanwhile(ctx, ctx, &request{}) }()
		synctest.Wait()

		b.latestTry = newTryResult()
		began := time.Now()
		<-b.tries.untimed
		err := <-result
		if took := time.Since(began); !errors.Is(err, errKeepWaiting) || took != pool.StallTimeout {
			t.Errorf("got %v after %v, want errKeepWaiting after %v", err, took, pool.StallTimeout)
		}
	})
}

// The unanswered try may be on the only dead connection. Without a try of its own, the request would not find out.
func TestRequestWithoutRoomToTryKeepsItsCause(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &Backend{tries: newTryPlaces(), latestTry: newTryResult()}
		r := &request{err: locker.ErrHeld}
		if err := b.tryMeanwhile(t.Context(), t.Context(), r); !errors.Is(err, errKeepWaiting) || !errors.Is(r.err, locker.ErrHeld) {
			t.Errorf("got %v with the cause %v, want errKeepWaiting and ErrHeld", err, r.err)
		}
	})
}

func TestWhichLatestTryShowsSilence(t *testing.T) {
	const (
		earlier   = time.Second
		nextTry   = 2 * time.Second
		meanwhile = 3 * time.Second
		tooLate   = meanwhile + pool.StallTimeout
	)
	for name, test := range map[string]struct {
		ends       time.Duration
		err        error
		callerLeft bool
		want       bool
	}{
		"granted":                    {ends: meanwhile},
		"refused":                    {ends: meanwhile, err: locker.ErrHeld},
		"refused too late":           {ends: tooLate, err: locker.ErrHeld, want: true},
		"reset":                      {ends: meanwhile, err: wire.ErrEnded},
		"no reply":                   {ends: meanwhile, err: session.ErrNoReply, want: true},
		"no reply earlier":           {ends: earlier, err: session.ErrNoReply},
		"no reply after caller left": {ends: meanwhile, err: session.ErrNoReply, callerLeft: true, want: true},
		"login timed out":            {ends: meanwhile, err: pool.DialError{Err: context.DeadlineExceeded}, want: true},
		"caller timed out":           {ends: meanwhile, err: context.DeadlineExceeded, callerLeft: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				timeout := time.Hour
				if test.callerLeft {
					timeout = 0
				}
				ctx, cancel := context.WithTimeout(t.Context(), timeout)
				defer cancel()
				b := &Backend{latestTry: newTryResult()}
				defer time.AfterFunc(test.ends, func() { b.latestTry.finish(ctx, test.err) }).Stop()

				time.Sleep(nextTry)
				if got := b.awaitLatestTry(t.Context()); got != test.want {
					t.Errorf("got %v, want %v", got, test.want)
				}
			})
		})
	}
}
