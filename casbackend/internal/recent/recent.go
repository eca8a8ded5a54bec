// Package recent has a map whose entries expire without a goroutine or a timer.
package recent

import (
	"sync"
	"time"
)

// Map remembers a value for each key, for one to two lifetimes after it was put.
type Map[T any] struct {
	Lifetime time.Duration

	mu                sync.Mutex
	current, previous map[string]T
	started           time.Time // when current was empty
}

// Get returns the key's value, if it is still remembered.
func (r *Map[T]) Get(key string) (value T, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	value, ok = r.current[key]
	if !ok {
		value, ok = r.previous[key]
	}
	return value, ok
}

// Put sets the key's value.
func (r *Map[T]) Put(key string, value T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	if r.current == nil {
		r.current = make(map[string]T)
	}
	r.current[key] = value
}

// Forget removes the key.
func (r *Map[T]) Forget(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	delete(r.current, key)
	delete(r.previous, key)
}

func (r *Map[T]) expire() {
	switch age := time.Since(r.started); {
	case age >= 2*r.Lifetime:
		r.previous = nil
		r.current = nil
		r.started = time.Now()
	case age >= r.Lifetime:
		r.previous = r.current
		r.current = nil
		r.started = r.started.Add(r.Lifetime)
	}
}
