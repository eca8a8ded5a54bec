package faultnet

import (
	"context"

	"github.com/locker/locker"
)

// Transferer returns the Transferer that a Client would use on l, or nil. The suite's wrappers forward
// its calls.
func Transferer(l locker.Locker) locker.Transferer {
	if t, ok := locker.As[locker.Transferer](l); ok && t.TransfersFor(t) {
		return t
	}
	return nil
}

func (w *wrapped) TransfersFor(t locker.Transferer) bool {
	return t == w && Transferer(w.Locker) != nil
}

func (w *wrapped) Transfer(ctx context.Context, from locker.Lease, to locker.Request) (locker.Lease, error) {
	if lost := to.Lost; lost != nil {
		to.Lost = func(r locker.Reason) { w.net.notify(func() { lost(r) }) }
	}
	return w.call(ctx, "transfer", to.Key, to.ID, func(ctx context.Context, _ bool) (locker.Lease, error) {
		return Transferer(w.Locker).Transfer(ctx, from, to)
	})
}
