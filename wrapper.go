package locker

// A program may wrap a backend before it calls New. This file decides which of the backend's optional
// interfaces a Client can still use then; see docs/writing-a-backend.md#wrapping-a-backend.

import (
	"context"
	"fmt"
	"log/slog"
)

// As returns the first Locker of type T among l and the Lockers that it wraps, and reports whether
// it found one. T is usually [Inspector], [Lister], [Breaker], [Reviewer] or a backend's own type.
func As[T any](l Locker) (T, bool) {
	for ; l != nil; l = unwrap(l) {
		if t, ok := l.(T); ok {
			return t, true
		}
	}
	var none T
	return none, false
}

// unwrap returns the Locker that l wraps, or nil if l has no Unwrap method.
func unwrap(l Locker) Locker {
	if wrapper, ok := l.(interface{ Unwrap() Locker }); ok {
		return wrapper.Unwrap()
	}
	return nil
}

// refuses reports whether ErrRefused from l means that there is nothing to withdraw.
func refuses(l Locker) bool {
	r, ok := l.(Refuser)
	return ok && r.RefusesFor(l)
}

// transferer returns the Client's Transferer, or nil if it has none that it can use.
func (c *Client) transferer() Transferer {
	if t, ok := As[Transferer](c.locker); ok && t.TransfersFor(t) {
		return t
	}
	return nil
}

// doubtsInspector reports whether Inspect may read other keys than Acquire locks; see [Inspector].
func (c *Client) doubtsInspector() bool {
	inspector, ok := As[Inspector](c.locker)
	if !ok {
		return false
	}
	asked, ok := inspector.(interface{ InspectsFor(Inspector) bool })
	vouches := ok && asked.InspectsFor(inspector)
	return !vouches
}

// inspectsInBatches reports whether InspectTokens can replace the Client's Inspector.
func (c *Client) inspectsInBatches() bool {
	inspector, _ := As[Inspector](c.locker)
	batches, ok := As[BatchInspector](c.locker)
	return ok && batches.InspectsFor(inspector)
}

// renewsInBatches reports whether a Client whose Locker is l can renew several leases at once.
func renewsInBatches(l Locker) bool {
	batches, ok := l.(BatchExtender)
	return ok && batches.BatchLimit(l) > 1
}

// logLostBatches logs a wrapper that keeps its backend from renewing in batches. Without Unwrap, such a
// wrapper cannot be told from a backend that has no batches.
//
// The level is Debug because the locks still work, and slog's default logger prints every higher one.
func (c *Client) logLostBatches() {
	logger := c.defaults.logger
	if !logger.Enabled(context.Background(), slog.LevelDebug) {
		return
	}
	if renewsInBatches(c.locker) {
		return
	}
	for outer := c.locker; outer != nil; outer = unwrap(outer) {
		if renewsInBatches(unwrap(outer)) {
			logger.Debug("a wrapper turns off batched renewal; forward BatchLimit and ExtendBatch",
				"backend", c.backend(), "wrapper", fmt.Sprintf("%T", outer))
			return
		}
	}
}
