package faultnet

import "github.com/locker/locker"

// Refuses reports whether a Client would trust ErrRefused from l. The suite's wrappers forward it.
func Refuses(l locker.Locker) bool {
	r, ok := l.(locker.Refuser)
	return ok && r.RefusesFor(l)
}

func (w *wrapped) RefusesFor(l locker.Locker) bool { return l == w && Refuses(w.Locker) }
