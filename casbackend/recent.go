package casbackend

import (
	"sync"
	"time"
)

// recent remembers a value for each key, for one to two lifetimes after it was put.
type recent[T any] struct {
	lifetime time.Duration

	mu                sync.Mutex
	current, previous map[string]T
	started           time.Time // when current was empty
}

func (r *recent[T]) get(key string) (value T, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	value, ok = r.current[key]
	if !ok {
		value, ok = r.previous[key]
	}
	return value, ok
}

func (r *recent[T]) put(key string, value T) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.expire()
	if r.current == nil {
		r.current = make(map[string]T)
	}
	r.current[key] = value
}

func (r *recent[T]) forget(key string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.current, key)
	delete(r.previous, key)
}

func (r *recent[T]) expire() {
	switch age := time.Since(r.started); {
	case age >= 2*r.lifetime:
		r.previous = nil
		r.current = nil
		r.started = time.Now()
	case age >= r.lifetime:
		r.previous = r.current
		r.current = nil
		r.started = r.started.Add(r.lifetime)
	}
}
