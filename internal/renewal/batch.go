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
	size, limit int
	changed     time.Time     // requests sent earlier say nothing about the current size
	slow        time.Time     // when a request last showed that a doubled batch would queue too long
	lastFull    time.Time     // when a full batch last got a reply
	fastest     time.Duration // the round trip without queuing: the quickest reply since the smallest batches were slow
}

func newBatchSize(limit int) batchSize {
	return batchSize{size: min(firstBatch, limit), limit: limit, fastest: time.Hour}
}

// replied learns from the reply to a request of n entries. It shrinks batches if the request queued
// for more than a pause. It doubles them if the server has been quick for a whole pause, and yet a
// full batch left entries waiting. One quick reply says little: even a full link lets some requests
// through early.
func (b *batchSize) replied(n int, sent, now time.Time, pause time.Duration, backlog bool) {
	full := n >= b.size
	if full {
		b.lastFull = now
	}
	b.fastest = min(b.fastest, now.Sub(sent))
	queued := now.Sub(sent) - b.fastest
	if queued >= pause/2 {
		b.slow = now
	}
	switch {
	case sent.Before(b.changed):
	case queued > pause && b.size <= minBatch:
		b.fastest = now.Sub(sent) // the smallest batches are slow too, so the round trip has grown
	case queued > pause:
		b.halve(now)
	case full && backlog && b.size < b.limit && now.Sub(b.slow) > pause:
		b.size, b.changed = min(2*b.size, b.limit), now
	}
}

// overtaken learns from a request of n entries that is canceled because a later one got a reply. If
// no full batch gets a reply, the size is the likely cause, and the next batch would be canceled too.
func (b *batchSize) overtaken(n int, sent, now time.Time, pause time.Duration) {
	if n >= b.size && !sent.Before(b.changed) && now.Sub(b.lastFull) > 2*pause {
		b.halve(now)
	}
}

func (b *batchSize) halve(now time.Time) {
	b.size = min(max(b.size/2, minBatch), b.limit)
	b.changed, b.slow = now, now
}
