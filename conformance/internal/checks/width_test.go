package checks

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestDefaultAtOnceFitsTheMachine(t *testing.T) {
	for processors, want := range map[int]int{1: 3, 2: 6, 4: 12, 64: 16} {
		if got := defaultAtOnce(processors); got != want {
			t.Errorf("with %d processors, %d checks run at once, want %d", processors, got, want)
		}
	}
}

// timedT is a test with a deadline, or with none if that is zero.
type timedT struct {
	*fakeT
	deadline time.Time
}

func (t timedT) Run(_ string, test func(timedT)) bool { test(t); return true }
func (t timedT) Deadline() (time.Time, bool)          { return t.deadline, !t.deadline.IsZero() }

func TestNearDeadlineWidensTheDefault(t *testing.T) {
	for _, c := range []struct {
		ttl, timeout time.Duration
		atOnce, want int
	}{
		{ttl: 2 * time.Second, timeout: 10 * time.Minute, want: 6},
		{ttl: 10 * time.Second, timeout: 10 * time.Minute, want: 6},
		{ttl: 20 * time.Second, timeout: 10 * time.Minute, want: 16},
		{ttl: 20 * time.Second, timeout: time.Hour, want: 6},
		{ttl: 20 * time.Second, want: 6},
		{ttl: 2 * time.Second, timeout: time.Minute, want: 16},
		{ttl: 20 * time.Second, timeout: 10 * time.Minute, atOnce: 6, want: 6},
	} {
		t.Run(fmt.Sprintf("TTL %v, timeout %v, AtOnce %d", c.ttl, c.timeout, c.atOnce), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				test := timedT{fakeT: &fakeT{ctx: t.Context(), mu: new(sync.Mutex), got: make(map[string]string)}}
				if c.timeout > 0 {
					test.deadline = time.Now().Add(c.timeout)
				}
				h := memory()
				h.TTL, h.AtOnce = c.ttl, c.atOnce
				s := newTestSuite(t, h)
				s.AtOnce = defaultAtOnce(2) // as on two cores
				if got := mostAtOnce(test, s); got != c.want {
					t.Errorf("%d checks ran at once, want %d", got, c.want)
				}
			})
		})
	}
}

// mostAtOnce runs 16 checks, of which half are load checks, and returns how many ran together.
func mostAtOnce(t timedT, s *suite) (most int) {
	var mu sync.Mutex
	running := 0
	count := func(n int) {
		mu.Lock()
		defer mu.Unlock()
		running += n
		most = max(most, running)
	}
	run := func(t *trial) {
		count(1)
		t.pass(time.Second)
		count(-1)
	}
	var checks []check
	for range maxDefaultAtOnce / 2 {
		checks = append(checks, check{run: run}, check{run: run, advisory: loadAdvice})
	}
	runChecksAsTests(t, s, checks)
	return most
}

func TestThereIsNoDeadlineOnAFakeClock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		if got := testDeadline(t); !got.IsZero() {
			t.Errorf("got the deadline %v, want none", got)
		}
	})
}
