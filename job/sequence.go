package job

import (
	"context"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/lockinfo"
)

// The fence cannot tell apart the calls that have one token, so their sequence numbers must. The
// stored number is not enough for that, because a write that had no reply can still arrive.

const (
	// takeoverGap is how far a call skips ahead of a run that is recorded as running with its own
	// token. That run may still write, but not this many times.
	takeoverGap = 1 << 20
	// handoverGap is how far a ticket's receiver skips ahead. The sender may have skipped takeoverGap.
	handoverGap = 2 * takeoverGap
)

// startSequence numbers the call's writes after those of all earlier calls with its token. Stored is
// the number that the claim has returned with r.state.
func (r *runner) startSequence(stored uint64) error {
	r.history = lockinfo.RecordHistory(r.lock)
	sent := r.history.Last.Load()
	switch last := r.state.Last; {
	case r.history.Attached && sent == 0:
		r.seq = stored + handoverGap
		barrier, err := r.record()
		r.barrier = &barrier
		return err
	case last.Outcome == Running && last.Token == r.lock.Token():
		stored += takeoverGap
	}
	r.seq = max(stored, sent)
	return nil
}

// prepareWrites must succeed before the call's first write. After a handover it writes the barrier,
// which is the unchanged state under a higher number. Two receivers can choose the same number, so that
// write must not carry a change.
func (r *runner) prepareWrites(ctx context.Context) error {
	if r.endedAtClaim != nil { // the claim may have read a receiver's number
		return r.endedAtClaim
	}
	if r.barrier == nil {
		return nil
	}
	if err := r.send(ctx, *r.barrier); err != nil {
		return err
	}
	r.barrier = nil
	return nil
}

// next returns the record for the next write.
func (r *runner) next() (locker.Record, error) {
	r.seq++
	r.history.Last.Store(r.seq)
	return r.record()
}
