package fairness

import (
	"context"
	"time"

	"github.com/locker/locker/internal/pace"
)

// forever stands for no limit.
const forever = 100 * 365 * 24 * time.Hour

// PauseStep is how soon a pause takes account of a call that has joined the Client's queue.
const PauseStep = 5 * time.Millisecond

// pauseWhile sleeps for up to limit, as long as timeLeft returns a positive duration.
func pauseWhile(ctx context.Context, limit time.Duration, timeLeft func() time.Duration) {
	end := time.Now().Add(limit)
	for {
		step := min(PauseStep, time.Until(end), timeLeft())
		if step <= 0 || !pace.Sleep(ctx, step) {
			return
		}
	}
}

// harmlessPause returns how long a pause from began can last without failing one of the queued calls
// with these deadlines. Without the pause, they would have held the key one after another.
//
// A deadline can limit the work as well as the wait. So every hold that would have ended before it
// must still do so, up to the call's own.
func harmlessPause(deadlines []time.Time, began time.Time, hold time.Duration) time.Duration {
	slack := forever
	for ahead, deadline := range deadlines {
		if deadline.IsZero() {
			continue
		}
		left := deadline.Sub(began)
		holds := min(ahead+1, int(left/hold))
		slack = min(slack, left-time.Duration(holds)*hold)
	}
	return slack / 3 // only a part, because the next holds may be longer
}
