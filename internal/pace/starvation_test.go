package pace

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestCatchUp(t *testing.T) {
	for name, c := range map[string]struct{ late, schedDelay, want time.Duration }{
		"idle":        {},
		"starved":     {schedDelay: 3 * time.Second, want: 18 * time.Second},
		"brief pause": {late: Silence / 4, want: Silence / 4},
		"long pause":  {late: time.Minute, want: Silence},
	} {
		faketime.Test(t, func(t *testing.T) {
			began := time.Now()
			catchUp(began.Add(-c.late), func() { time.Sleep(c.schedDelay) })
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: took %v, want %v", name, got, c.want)
			}
		})
	}
}

func TestTimeoutAllowsForSchedulingDelays(t *testing.T) {
	const timeout = 10 * time.Second
	for name, c := range map[string]struct{ schedDelay, parent, want time.Duration }{
		"idle":                    {parent: time.Hour, want: timeout},
		"starved":                 {schedDelay: time.Second, parent: time.Hour, want: 16 * time.Second},
		"parent ends meanwhile":   {schedDelay: time.Second, parent: 12 * time.Second, want: 12 * time.Second},
		"parent ends before that": {schedDelay: time.Second, parent: time.Second, want: time.Second},
	} {
		faketime.Test(t, func(t *testing.T) {
			began := time.Now()
			parent, stop := context.WithTimeout(t.Context(), c.parent)
			defer stop()
			ctx, cancel := withTimeout(parent, timeout, func() { time.Sleep(c.schedDelay) })
			defer cancel()
			child, cancelChild := context.WithCancel(ctx)
			defer cancelChild()
			<-child.Done()
			if got := time.Since(began); got != c.want {
				t.Errorf("%s: ended after %v, want %v", name, got, c.want)
			}
			for _, err := range []error{ctx.Err(), child.Err(), context.Cause(ctx), context.Cause(child)} {
				if !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("%s: ended with %v, want a deadline", name, err)
				}
			}
			time.Sleep(time.Minute) // for the remaining yields
		})
	}
}

func TestCanceledTimeout(t *testing.T) {
	ctx, cancel := WithTimeout(t.Context(), time.Hour)
	cancel()
	if err := ctx.Err(); !errors.Is(err, context.Canceled) {
		t.Errorf("Err() = %v, want a cancellation", err)
	}
}
