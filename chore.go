package locker

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// runChore runs a release that a call makes by itself, and returns its result. A chore does not outlast
// its caller: once ctx is done and the server has been silent, runChore returns nil, and the chore goes
// on in the background. A healthy server replies sooner, so a canceled call still leaves the key free.
//
// If the chore panics while the caller waits, as an observer may, the panic continues in the caller.
func runChore(ctx context.Context, chore func() error) error {
	if ctx.Done() == nil {
		return chore()
	}
	type outcome struct {
		err      error
		panicked any
	}
	outcomes := make(chan outcome)
	callerLeft := make(chan struct{})
	defer close(callerLeft)
	silentAt := time.Now().Add(pace.Silence)
	go func() {
		var out outcome
		defer func() {
			out.panicked = recover()
			select {
			case outcomes <- out:
			case <-callerLeft:
				repanic(out.panicked)
			}
		}()
		out.err = chore()
	}()

	var out outcome
	select {
	case out = <-outcomes:
	case <-ctx.Done():
		silent := time.NewTimer(time.Until(silentAt))
		defer silent.Stop()
		select {
		case out = <-outcomes:
		case <-silent.C:
		}
	}
	repanic(out.panicked)
	return out.err
}

// repanic continues a panic, given the result of recover.
func repanic(recovered any) {
	if recovered != nil {
		panic(recovered)
	}
}
