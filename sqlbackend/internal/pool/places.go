package pool

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Priority orders the statements that wait for a place.
type Priority int

// The priorities, highest first.
const (
	Renewing   Priority = iota
	Writing             // all other writes of locks, except as below
	Recording           // writes of records, which may wait for a caller's transaction
	Granting            // on MySQL, single grants
	Reading             // reads, and grants in one statement
	Collecting          // clean-up, and Review
	priorities          // the number of priorities
)

// maxOvertakes is how many statements other than renewals may pass the clean-up. One in eight is then its
// own, which deletes rows about as fast as groups can add them.
const maxOvertakes = 7

// places is a semaphore whose places are numbered. It serves waiters by priority, and then in order.
type places struct {
	size int

	mu      sync.Mutex
	free    []int                 // most recently used last
	freedAt []time.Time           // by place
	waiting [priorities]list.List // of chan int

	overtakes int // of a waiting clean-up, since it was last served
	// slow ends the clean-up's share. On a slow server, calls would run out of time while it holds a place.
	slow atomic.Bool
}

func newPlaces(n int) *places {
	s := &places{size: n, freedAt: make([]time.Time, n)}
	for place := range n {
		s.free = append(s.free, place)
	}
	return s
}

func (s *places) take(ctx context.Context, p Priority) (int, error) {
	s.mu.Lock()
	if last := len(s.free) - 1; last >= 0 {
		defer s.mu.Unlock()
		place := s.free[last]
		s.free = s.free[:last]
		return place, nil
	}
	granted := make(chan int, 1)
	element := s.waiting[p].PushBack(granted)
	s.mu.Unlock()
	select {
	case place := <-granted:
		return place, nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	s.waiting[p].Remove(element) // does nothing if put was first
	s.mu.Unlock()
	if len(granted) > 0 {
		s.put(<-granted)
	}
	return 0, ctx.Err()
}

// allTaken reports whether take would have to wait.
func (s *places) allTaken() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.free) == 0
}

// usedWithin returns the most places that were taken at once during the last d.
func (s *places) usedWithin(d time.Duration) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	used := s.size
	for _, place := range s.free {
		if time.Since(s.freedAt[place]) > d {
			used--
		}
	}
	return used
}

// backedUp reports whether the waiters of one priority would fill all places again.
func (s *places) backedUp(p Priority) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waiting[p].Len() >= s.size
}

func (s *places) put(place int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next, ok := s.next()
	if !ok {
		s.free = append(s.free, place)
		s.freedAt[place] = time.Now()
		return
	}
	queue := &s.waiting[next]
	queue.Remove(queue.Front()).(chan int) <- place
}

// next chooses the priority to serve, or returns false if nobody waits. The caller holds s.mu.
func (s *places) next() (_ Priority, ok bool) {
	first := Renewing
	for first < priorities && s.waiting[first].Len() == 0 {
		first++
	}
	switch {
	case first == priorities:
		return 0, false
	case first == Renewing, s.waiting[Collecting].Len() == 0, s.slow.Load():
		return first, true
	case first == Collecting, s.overtakes == maxOvertakes:
		s.overtakes = 0
		return Collecting, true
	}
	s.overtakes++
	return first, true
}
