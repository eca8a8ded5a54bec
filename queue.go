package locker

import (
	"container/list"
	"context"
	"sync"
)

// queue lets one goroutine of a Client at a time request or hold a key. That goroutine has the
// key's turn. The others wait here in FIFO order, and put no load on the server.
type queue struct {
	mu    sync.Mutex
	lines map[string]*line // only keys whose turn is taken
}

type line struct {
	waiting list.List // of *place
	holder  *Lock     // the lock that has the turn; nil until it is granted
}

type place struct {
	called chan struct{} // closed when the wait is over
	turn   bool          // the waiter received the turn; false after disperse
}

// take waits for the key's turn or until ctx is done. After disperse it returns false and no error,
// and the caller proceeds without the turn.
func (q *queue) take(ctx context.Context, key string) (turn bool, err error) {
	q.mu.Lock()
	l, taken := q.lines[key]
	if !taken {
		q.begin(key)
		q.mu.Unlock()
		return true, nil
	}
	p := &place{called: make(chan struct{})}
	element := l.waiting.PushBack(p)
	q.mu.Unlock()

	select {
	case <-p.called:
		return p.turn, nil
	case <-ctx.Done():
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case <-p.called:
		if p.turn { // the turn arrived together with the cancellation
			q.passLocked(key)
		}
	default:
		l.waiting.Remove(element)
	}
	return false, ctx.Err()
}

// try takes the key's turn if it is free. Otherwise it returns the lock that has the turn, or nil
// if that request is still pending.
func (q *queue) try(key string) (taken bool, holder *Lock) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l, ok := q.lines[key]; ok {
		return false, l.holder
	}
	q.begin(key)
	return true, nil
}

func (q *queue) begin(key string) {
	if q.lines == nil {
		q.lines = make(map[string]*line)
	}
	q.lines[key] = new(line)
}

// hold records that l has its key's turn.
func (q *queue) hold(l *Lock) {
	q.mu.Lock()
	q.lines[l.lease.Key].holder = l
	q.mu.Unlock()
}

// holderOf returns the lock that has the key's turn, or nil.
func (q *queue) holderOf(key string) *Lock {
	q.mu.Lock()
	defer q.mu.Unlock()
	if l, ok := q.lines[key]; ok {
		return l.holder
	}
	return nil
}

// pass hands the turn to the next waiter.
func (q *queue) pass(key string) {
	q.mu.Lock()
	q.passLocked(key)
	q.mu.Unlock()
}

func (q *queue) passLocked(key string) {
	l := q.lines[key]
	l.holder = nil
	if first := l.waiting.Front(); first != nil {
		p := l.waiting.Remove(first).(*place)
		p.turn = true
		close(p.called)
		return
	}
	delete(q.lines, key)
}

// disperse gives up the turn and wakes all waiters. It is used when the server hangs, so that they
// time out in parallel instead of one after another.
func (q *queue) disperse(key string) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for p := q.lines[key].waiting.Front(); p != nil; p = p.Next() {
		close(p.Value.(*place).called)
	}
	delete(q.lines, key)
}
