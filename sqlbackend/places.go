package sqlbackend

import (
	"container/list"
	"context"
	"sync"
)

// priority orders the statements that wait for a place.
type priority int

const (
	renewing   priority = iota
	writing             // releases, and acquires that have found the key free
	recording           // writes of records, which may wait for a caller's transaction
	reading             // reads, and grants in one statement
	collecting          // clean-up, and Review
	priorities          // the number of priorities
)

// places is a semaphore whose places are numbered. It serves waiters by priority, and then in order.
type places struct {
	mu      sync.Mutex
	free    []int
	waiting [priorities]list.List // of chan int
}

func newPlaces(n int) *places {
	s := new(places)
	for place := range n {
		s.free = append(s.free, place)
	}
	return s
}

func (s *places) take(ctx context.Context, p priority) (int, error) {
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

func (s *places) put(place int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.waiting {
		if first := s.waiting[p].Front(); first != nil {
			s.waiting[p].Remove(first).(chan int) <- place
			return
		}
	}
	s.free = append(s.free, place)
}
