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
	fastest     time.Duration // the quickest reply, taken as the round trip without queuing
}

func newBatchSize(limit int) batchSize {
	return batchSize{size: min(firstBatch, limit), limit: limit, fastest: time.Hour}
}

// adjust shrinks batches if a request queued for more than a pause. It doubles them if the server has
// been quick for a whole pause, and yet entries were left waiting. One quick reply says little: even
// a full link lets some requests through early.
func (b *batchSize) adjust(sent, now time.Time, pause time.Duration, backlog bool) {
	b.fastest = min(b.fastest, now.Sub(sent))
	queued := now.Sub(sent) - b.fastest
	if queued >= pause/2 {
		b.slow = now
	}
	switch {
	case queued > pause:
		b.shrink(sent, now)
	case now.Sub(b.slow) > pause && backlog && b.size < b.limit && !sent.Before(b.changed):
		b.size, b.changed = min(2*b.size, b.limit), now
	}
}

// shrink halves batches because a request took too long.
func (b *batchSize) shrink(sent, now time.Time) {
	b.slow = now
	if !sent.Before(b.changed) {
		b.size, b.changed = min(max(b.size/2, minBatch), b.limit), now
	}
}
