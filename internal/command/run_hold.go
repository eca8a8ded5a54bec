package command

import (
	"context"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// close closes the client. If the minimum hold needs this process, close waits for its end or
// returns a signalError.
func (j *job) close(ctx context.Context, client *locker.Client) error {
	if j.minHold == 0 || j.locks == nil {
		_ = client.Close() // only a Client from Open can fail to close
		return nil
	}
	if j.exit.interrupt != nil {
		return nil // the server expires the lease
	}
	if j.stopped != nil {
		return j.stopped
	}
	ctx, interrupt := context.WithCancelCause(ctx)
	defer interrupt(nil)
	defer j.handleSignals(interrupt)()
	if !j.started {
		j.cancelHold(ctx, client.Locker())
		return nil
	}
	defer afterLongWait(func(context.Context) { printMessage("keeping the lock for --min-hold %v", j.minHold) })()
	if rest := j.minHold - time.Since(j.granted); rest < j.ttl {
		pace.Sleep(ctx, rest) // the lease would outlast the hold, and could block the next run
	}
	_ = client.Shutdown(ctx) // fails only if interrupted
	return interruptedBy(ctx)
}

// cancelHold frees the locks of a job that did not start, so that another host can run it.
func (j *job) cancelHold(ctx context.Context, l locker.Locker) {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	if breaker, ok := locker.As[locker.Breaker](l); ok {
		for _, lock := range j.locks {
			_ = breaker.Break(ctx, locker.Holding{Key: lock.Key(), Token: lock.Token()}) // otherwise it expires
		}
	}
}
