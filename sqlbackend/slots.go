package sqlbackend

import (
	"container/list"
	"context"
	"sync"
)

// priority orders the statements that wait for a slot.
type priority int

const (
	renewing   priority = iota
	writing             // releases, and acquires that have found the key free
	recording           // writes of records, which may wait for a caller's transaction
	reading             // reads, and grants in one statement
	collecting          // clean-up, and Review
	priorities          // the number of priorities
)

// slots is a semaphore whose permits are numbered. It serves waiters by priority, and then in order.
type slots struct {
	mu      sync.Mutex
	free    []int
	waiting [priorities]list.List // of chan int
}

func newSlots(n int) *slots {
	s := new(slots)
	for slot := range n {
		s.free = append(s.free, slot)
	}
	return s
}

func (s *slots) take(ctx context.Context, p priority) (int, error) {
	s.mu.Lock()
	if last := len(s.free) - 1; last >= 0 {
		defer s.mu.Unlock()
		slot := s.free[last]
		s.free = s.free[:last]
		return slot, nil
	}
	granted := make(chan int, 1)
	place := s.waiting[p].PushBack(granted)
	s.mu.Unlock()
	select {
	case slot := <-granted:
		return slot, nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	s.waiting[p].Remove(place) // does nothing if put was first
	s.mu.Unlock()
	if len(granted) > 0 {
		s.put(<-granted)
	}
	return 0, ctx.Err()
}

func (s *slots) put(slot int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for p := range s.waiting {
		if first := s.waiting[p].Front(); first != nil {
			s.waiting[p].Remove(first).(chan int) <- slot
			return
		}
	}
	s.free = append(s.free, slot)
}
