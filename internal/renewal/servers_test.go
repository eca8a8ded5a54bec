package renewal_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

const (
	// promptReply is how long a healthy server takes.
	promptReply = 2 * time.Millisecond
	// never is longer than any simulation.
	never = time.Hour
	// perSecond is how many leases a server of limited capacity renews.
	perSecond = 250
	// sustainable is how many leases that server can keep, if it renews each once in a TTL.
	sustainable = perSecond * int(ttl/time.Second)
)

// A server is simulated by the time that each request takes. It is healthy until its trouble begins.
type server struct {
	trouble trouble
	begins  time.Time

	mu       sync.Mutex
	random   *rand.Rand
	requests int       // since the trouble began
	free     time.Time // when it will have worked off its queue
}

// A trouble returns how long a request takes that arrives now. The caller holds the server's mutex.
type trouble func(s *server, leases []*lease) time.Duration

func (s *server) serve(ctx context.Context, leases []*lease) error {
	took := promptReply
	if !time.Now().Before(s.begins) {
		s.mu.Lock()
		s.requests++
		took += s.trouble(s, leases)
		s.mu.Unlock()
	}
	return sleep(ctx, took)
}

// steady delays every request by the same time, whatever its size.
func steady(delay time.Duration) trouble {
	return func(*server, []*lease) time.Duration { return delay }
}

// uneven delays each request by a random time, whatever its size.
func uneven(least, most time.Duration) trouble {
	return func(s *server, _ []*lease) time.Duration {
		return least + time.Duration(s.random.Int64N(int64(most-least)))
	}
}

// oneIn delays every nth request.
func oneIn(n int, delay time.Duration) trouble {
	return func(s *server, _ []*lease) time.Duration {
		if s.requests%n != 0 {
			return 0
		}
		return delay
	}
}

// stalling holds up all requests for the given length of time, at the start of every period.
func stalling(length, period time.Duration) trouble {
	return func(s *server, _ []*lease) time.Duration {
		return max(length-time.Since(s.begins)%period, 0)
	}
}

// pausing holds up all requests between two times, which count from the start of the trouble.
func pausing(from, to time.Duration) trouble {
	return func(s *server, _ []*lease) time.Duration {
		now := time.Since(s.begins)
		if now < from {
			return 0
		}
		return max(to-now, 0)
	}
}

// perLease takes a time for each lease of a request, and works on any number of requests at once.
func perLease(cost time.Duration) trouble {
	return func(_ *server, leases []*lease) time.Duration { return time.Duration(len(leases)) * cost }
}

// limited renews perSecond leases, in order of arrival. It also works on requests that were canceled.
func limited(s *server, leases []*lease) time.Duration {
	queue := max(time.Until(s.free), 0)
	work := time.Duration(len(leases)) * time.Second / perSecond
	s.free = time.Now().Add(queue + work)
	return queue + work
}

// both adds the delays of two troubles.
func both(a, b trouble) trouble {
	return func(s *server, leases []*lease) time.Duration { return a(s, leases) + b(s, leases) }
}
