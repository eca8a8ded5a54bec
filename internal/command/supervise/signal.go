package supervise

import (
	"context"
	"os"
	"os/signal"
	"syscall"
)

// Signals queues the signals that [Run] forwards to a job.
type Signals struct{ queue chan os.Signal }

// CatchSignals starts queuing signals. It leaves ignored signals ignored, as nohup expects. The job
// inherits that only for SIGHUP and SIGINT, because Go resets the others.
func CatchSignals() Signals {
	queue := make(chan os.Signal, 16)
	for _, s := range forwarded {
		if !signal.Ignored(s) {
			signal.Notify(queue, s)
		}
	}
	return Signals{queue}
}

// Handle reads the queue until ctx is done, for the time in which no job runs. It calls interrupt
// for each signal that would have been fatal, and suspends the process on SIGTSTP.
func (q Signals) Handle(ctx context.Context, interrupt func(syscall.Signal)) {
	for {
		select {
		case s := <-q.queue:
			if endsWait(s) {
				interrupt(s.(syscall.Signal))
			}
		case <-ctx.Done():
			return
		}
	}
}
