package renewal

import (
	"slices"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// minStall is the shortest delay that counts as a stall. Every timer is slightly late.
const minStall = 50 * time.Millisecond

// A stall is one stretch of time in which the process could not run.
type stall struct {
	end    time.Time
	length time.Duration
}

// stalls measures the time in which the process could not run. A pause shows in how late the
// Scheduler's timer fires. A lack of processor time does not, because Go runs a timer's function
// ahead of the goroutines that are waiting. It shows in how long a yield then takes.
type stalls struct {
	yield func() // runtime.Gosched, except in tests

	mu         sync.Mutex    // never held for long, unlike the Scheduler's
	alarm      time.Time     // when the timer should fire; zero if it is stopped
	yielding   time.Time     // when the yield in progress began; zero if there is none
	schedDelay time.Duration // how long the latest yield took
	longest    []stall       // past stalls, each longer than all later ones
}

// setAlarm notes when the timer should fire next, or with a zero time that it has fired.
func (s *stalls) setAlarm(at time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	s.record(now)
	s.alarm = at
	if !at.IsZero() && at.Before(now) { // a slow server can make a renewal due in the past
		s.alarm = now
	}
}

// measureSchedDelay yields the processor, unless another call is doing so.
func (s *stalls) measureSchedDelay() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.yielding.IsZero() {
		return
	}
	s.yielding = time.Now()
	s.mu.Unlock()
	s.yield()
	s.mu.Lock()
	s.record(time.Now())
	s.schedDelay = time.Since(s.yielding)
	s.yielding = time.Time{}
}

// readUntil returns the time up to which the process has been able to read its replies. It is
// [pace.CatchUp] for a caller that cannot block.
func (s *stalls) readUntil(now time.Time) time.Time { return now.Add(-s.ownDelay(now)) }

// ownDelay returns how long a request and its reply may have to wait for a processor.
func (s *stalls) ownDelay(now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	schedDelay := s.schedDelay
	if !s.yielding.IsZero() {
		schedDelay = max(schedDelay, now.Sub(s.yielding))
	}
	return pace.SchedDelaysPerReply * schedDelay
}

// record notes the stall in progress, if there is one. The caller holds s.mu.
func (s *stalls) record(now time.Time) {
	current := stall{end: now}
	for _, since := range []time.Time{s.alarm, s.yielding} {
		if !since.IsZero() {
			current.length = max(current.length, now.Sub(since))
		}
	}
	if current.length < minStall {
		return
	}
	s.longest = slices.DeleteFunc(s.longest, func(earlier stall) bool { return earlier.length <= current.length })
	s.longest = append(s.longest, current)
}

// LongestStall returns the longest stretch since the given time in which the process could not run. It
// sees only the stalls that meet a renewal, so their sum would grow with the number of locks. Unlike
// the other methods, it never waits for the Scheduler.
func (s *Scheduler[T]) LongestStall(since time.Time) (longest time.Duration) {
	s.stalls.mu.Lock()
	defer s.stalls.mu.Unlock()
	s.stalls.record(time.Now())
	for _, past := range s.stalls.longest {
		partSince := min(past.length, past.end.Sub(since))
		longest = max(longest, partSince)
	}
	return longest
}
