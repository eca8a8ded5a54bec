package command

import (
	"context"
	"time"

	"github.com/locker/locker"
)

// minRelease is the time that a release gets even if the record has used up the limit. A record can be
// blocked on a server that would release at once.
const minRelease = time.Second

// failureLimit makes the record of a failure and the release share releaseAfterSignal.
type failureLimit struct {
	deadline  time.Time          // zero until the run has failed
	enforced  bool               // the run was told to end
	endRecord context.CancelFunc // cancels the requests for the record
}

// limit returns store with requests that enforce can end. Closing the backend would end them too, but a
// lock that depends on a session would then count as lost.
func (f *failureLimit) limit(store locker.RecordStore) locker.RecordStore {
	allowed, cancel := context.WithCancel(context.Background())
	f.endRecord = cancel
	return limitedStore{store, allowed}
}

// begin notes that the run has failed.
func (f *failureLimit) begin() {
	if f.deadline.IsZero() {
		f.deadline = time.Now().Add(releaseAfterSignal)
	}
}

// enforce ends the requests for the record at the deadline. Call it after limit and begin.
func (f *failureLimit) enforce() {
	f.enforced = true
	time.AfterFunc(time.Until(f.deadline), f.endRecord)
}

// leftForRelease returns how long the release may take after a signal.
func (f *failureLimit) leftForRelease() time.Duration {
	if f.deadline.IsZero() {
		return releaseAfterSignal
	}
	return max(time.Until(f.deadline), minRelease)
}

// limitedStore cancels a run's requests once allowed is done.
type limitedStore struct {
	locker.RecordStore
	allowed context.Context
}

func (s limitedStore) ClaimRecord(ctx context.Context, key string, token uint64) (locker.Record, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.allowed, cancel)()
	return s.RecordStore.ClaimRecord(ctx, key, token)
}

func (s limitedStore) WriteRecord(ctx context.Context, rec locker.Record) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.allowed, cancel)()
	return s.RecordStore.WriteRecord(ctx, rec)
}
