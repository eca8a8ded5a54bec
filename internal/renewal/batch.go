package renewal

import (
	"math"
	"time"
)

const (
	usualBatch = 64 // the size on a prompt server; only a backlog takes batches past it
	minBatch   = 4
)

// batchSize decides how many entries a request may have; see the package comment. Larger batches
// would only wait at a full server, in no useful order, until their leases expire.
type batchSize struct {
	size     int       // the current size
	limit    int       // the most that the backend accepts
	answered float64   // entries, each of which counts less as its reply ages
	updated  time.Time // when the latest reply was counted
}

func newBatchSize(limit int) batchSize {
	return batchSize{size: min(usualBatch, limit), limit: limit, answered: usualBatch * MaxBatches}
}

// reply is what a reply shows about a shard.
type reply struct {
	entries int           // how many it answers
	at      time.Time     // when it arrived
	window  time.Duration // how far back replies count
	prompt  bool          // the server had no queue
	backlog bool          // other entries have been waiting for room
}

// adjust counts a reply, and shares the count among the shard's requests.
func (b *batchSize) adjust(r reply) {
	if !b.updated.IsZero() {
		// At a steady rate, this decay leaves as many entries as one window has. A long silence is
		// a pause and not a lack of capacity, and all entries are due after it.
		elapsed := min(r.at.Sub(b.updated), r.window/3)
		b.answered *= math.Exp(-float64(elapsed) / float64(r.window))
	}
	b.updated = r.at
	b.answered += float64(r.entries)
	if !r.backlog { // room that is not needed now would flood the server if it slowed down
		b.answered = min(b.answered, float64(max(b.size, usualBatch)*MaxBatches))
	}

	least := minBatch
	if r.prompt && !r.backlog { // the count is low only because little was due
		least = usualBatch
	}
	b.size = min(max(int(b.answered)/MaxBatches, least), b.limit)
}
