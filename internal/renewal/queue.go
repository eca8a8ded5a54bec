package renewal

import "container/heap"

// queue is a priority queue of entries, ordered by due time or by deadline.
type queue[T any] struct {
	byDue   bool        // the order is by due time
	entries []*Entry[T] // a heap
}

// first returns the earliest entry, or nil.
func (q *queue[T]) first() *Entry[T] {
	if len(q.entries) == 0 {
		return nil
	}
	return q.entries[0]
}

// put moves e to q from the queue that it is in, if any.
func (q *queue[T]) put(e *Entry[T]) {
	e.dequeue()
	heap.Push(q, e)
}

func (e *Entry[T]) dequeue() {
	if e.queue != nil {
		heap.Remove(e.queue, e.index)
	}
}

// Len implements [heap.Interface].
func (q *queue[T]) Len() int { return len(q.entries) }

// Less implements [heap.Interface].
func (q *queue[T]) Less(i, j int) bool {
	a, b := q.entries[i], q.entries[j]
	if q.byDue {
		return a.due.Before(b.due)
	}
	return a.term.Deadline.Before(b.term.Deadline)
}

// Swap implements [heap.Interface].
func (q *queue[T]) Swap(i, j int) {
	q.entries[i], q.entries[j] = q.entries[j], q.entries[i]
	q.entries[i].index, q.entries[j].index = i, j
}

// Push implements [heap.Interface].
func (q *queue[T]) Push(x any) {
	e := x.(*Entry[T])
	e.queue, e.index = q, len(q.entries)
	q.entries = append(q.entries, e)
}

// Pop implements [heap.Interface].
func (q *queue[T]) Pop() any {
	last := len(q.entries) - 1
	e := q.entries[last]
	q.entries[last] = nil
	q.entries = q.entries[:last]
	e.queue = nil
	return e
}
