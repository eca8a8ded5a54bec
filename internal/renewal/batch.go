package renewal

import "time"

// The size at which a shard's batches start, and below which they do not shrink.
const (
	firstBatch = 64
	minBatch   = 4
)

// batchSize decides how many entries a request may have. Large batches on a slow server would only
// wait there, in no useful order, until they time out.
type batchSize struct {
	size     int           // the current size
	limit    int           // the most that the backend accepts
	changed  time.Time     // requests sent earlier say nothing about the current size
	slow     time.Time     // when a request last showed that a doubled batch would queue too long
	lastFull time.Time     // when a full batch last got a reply
	fastest  time.Duration // the round trip without queuing: the quickest reply since the smallest batches were slow
}

// unknownRoundTrip is longer than any real round trip, so the first reply replaces it.
const unknownRoundTrip = time.Hour

func newBatchSize(limit int) batchSize {
	return batchSize{size: min(firstBatch, limit), limit: limit, fastest: unknownRoundTrip}
}

// replied learns from the reply to a request of n entries. It shrinks batches if the request queued
// for longer than the tolerance. It doubles them if the server has been quick for that long, and yet
// a full batch left a backlog.
func (b *batchSize) replied(n int, sent, now time.Time, tolerance time.Duration, backlog bool) {
	full := n >= b.size
	if full {
		b.lastFull = now
	}
	took := now.Sub(sent)
	b.fastest = min(b.fastest, took)
	queued := took - b.fastest
	doubledTooSlow := queued >= tolerance/2
	if doubledTooSlow {
		b.slow = now
	}
	if sent.Before(b.changed) {
		return
	}

	tooSlow := queued > tolerance
	tooSmall := full && backlog && b.size < b.limit
	// One quick reply says little: even a full link lets some requests through early.
	steadilyQuick := now.Sub(b.slow) > tolerance
	switch {
	case tooSlow && b.size <= minBatch:
		b.fastest = took // the smallest batches are slow too, so the round trip has grown
	case tooSlow:
		b.halve(now)
	case tooSmall && steadilyQuick:
		b.double(now)
	}
}

// overtaken learns from a request of n entries that is canceled because a later one got a reply. If
// no full batch gets a reply, the size is the likely cause, and the next batch would be canceled too.
func (b *batchSize) overtaken(n int, sent, now time.Time, tolerance time.Duration) {
	hadCurrentSize := n >= b.size && !sent.Before(b.changed)
	fullBatchesStall := now.Sub(b.lastFull) > 2*tolerance
	if hadCurrentSize && fullBatchesStall {
		b.halve(now)
	}
}

func (b *batchSize) double(now time.Time) {
	b.size = min(2*b.size, b.limit)
	b.changed = now
}

func (b *batchSize) halve(now time.Time) {
	half := max(b.size/2, minBatch)
	b.size = min(half, b.limit)
	b.changed = now
	b.slow = now
}
