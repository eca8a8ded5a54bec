package renewal

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

// The first request leaves after 5 s, and gets no reply.
func TestRetryWaitsUntilTheReplyCouldBeRead(t *testing.T) {
	for name, c := range map[string]struct{ schedDelay, wantRetry, wantStalled time.Duration }{
		"idle":    {wantRetry: 2500 * time.Millisecond},
		"busy":    {schedDelay: 300 * time.Millisecond, wantRetry: 2500 * time.Millisecond, wantStalled: 300 * time.Millisecond},
		"starved": {schedDelay: time.Second, wantRetry: 6250 * time.Millisecond, wantStalled: time.Second},
	} {
		faketime.Test(t, func(t *testing.T) {
			const period = 5 * time.Second
			sent := make(chan time.Time, 2)
			s := New(1, func(r *Request[int]) { sent <- r.sent })
			s.stalls.yield = func() { time.Sleep(c.schedDelay) }
			var e Entry[int]
			now := time.Now()
			s.Add(t.Context(), &e, 0, Term{Start: now, Deadline: now.Add(3 * period), Interval: period, Period: period})
			first, retry := <-sent, <-sent
			if got := retry.Sub(first); got != c.wantRetry {
				t.Errorf("%s: the retry followed after %v, want %v", name, got, c.wantRetry)
			}
			if got := s.LongestStall(now); got != c.wantStalled {
				t.Errorf("%s: LongestStall() = %v, want %v", name, got, c.wantStalled)
			}
			s.Remove(&e)
			s.Stop()
			time.Sleep(2 * c.schedDelay)
		})
	}
}

func TestLateTimerIsAStall(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(1, func(*Request[int]) {})
		began := time.Now()
		for _, step := range []struct{ due, wait, want time.Duration }{
			{due: time.Second, wait: time.Second + minStall/2},
			{due: -time.Minute},
			{due: time.Second, wait: 4 * time.Second, want: 3 * time.Second},
			{due: time.Second, wait: 2 * time.Second, want: 3 * time.Second},
		} {
			s.stalls.setAlarm(time.Now().Add(step.due))
			time.Sleep(step.wait)
			if got := s.LongestStall(began); got != step.want {
				t.Errorf("%+v: LongestStall() = %v", step, got)
			}
		}
	})
}

func TestEarlierStallsDoNotCount(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const shortStalls = 1000
		s := New(1, func(*Request[int]) {})
		stallFor := func(d time.Duration) {
			s.stalls.yield = func() { time.Sleep(d) }
			s.stalls.measureSchedDelay()
		}
		began := time.Now()
		stallFor(time.Minute)
		for range shortStalls {
			stallFor(time.Second)
		}
		for since, want := range map[time.Duration]time.Duration{
			0:                 time.Minute,
			50 * time.Second:  10 * time.Second,
			time.Minute:       time.Second,
			time.Since(began): 0,
		} {
			if got := s.LongestStall(began.Add(since)); got != want {
				t.Errorf("LongestStall() after %v = %v, want %v", since, got, want)
			}
		}
		if kept := len(s.stalls.longest); kept != 2 {
			t.Errorf("%d stalls are kept, want the longest and the latest", kept)
		}
	})
}
