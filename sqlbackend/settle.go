package sqlbackend

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
)

// settlePut finishes a write that a group may have made. Each statement needs the version or the lease
// that the other would replace, so at most one writes.
//
// casbackend could settle it too, but its budget for repeats is smaller than a group.
func (s *store) settlePut(ctx context.Context, w write) (receipt, error) {
	if s.groupsReads() { // a write for each member would crowd out other calls
		if stored, err := s.Get(ctx, w.key); err == nil && stored.Version == w.version {
			return s.confirm(ctx, w)
		}
		if r, err := s.putInGroup(ctx, w); err == nil { // an error would say nothing of the first statement
			return r, nil
		}
	}
	r, err := s.putAlone(ctx, w)
	switch {
	case errors.Is(err, casbackend.ErrConflict):
		return s.settleConflict(ctx, w)
	case errors.Is(err, locker.ErrRefused): // which is true only of the repeat
		return receipt{}, errUnconfirmed
	}
	return r, err
}

// settleConflict finishes a write whose repeat has met a conflict, which its group may have caused.
func (s *store) settleConflict(ctx context.Context, w write) (receipt, error) {
	stored, err := s.Get(ctx, w.key)
	hasLease := stored.ID == w.ID && int64(stored.Token) == w.leaseToken()
	held := stored.TTL > 0 && stored.Now.Sub(stored.Written) < stored.TTL
	switch {
	case err != nil, stored.Version == w.old, hasLease && held: // the group may still write
	case stored.Version == w.version:
		return s.confirm(ctx, w)
	case w.isRelease() && !s.mayFollow(stored, w):
		return receipt{}, casbackend.ErrConflict
	}
	return receipt{}, errUnconfirmed
}

// mayFollow reports whether a row that was just read may be the successor of a release. If not, the
// lock had been lost. The clean-up keeps a released row for longer than a Put may take.
func (s *store) mayFollow(stored casbackend.Entry, release write) bool {
	retaken := stored.Version != "" && stored.Token > release.Token
	if s.sql.postgres { // a grant reads the clock before the row, so it can seem older than the release
		return retaken
	}
	age := stored.Now.Sub(stored.Written)
	return retaken && age <= time.Since(release.created)
}

// confirm finishes a write that only a read has found. A read can see a commit that no replica has, so
// a grant is written again. A release needs no more: if a failover loses it, the lease expires.
func (s *store) confirm(ctx context.Context, w write) (receipt, error) {
	if w.TTL == 0 {
		return receipt{version: w.version, start: w.created}, nil
	}
	r, err := s.putAlone(ctx, newWrite(w.key, w.version, w.Record))
	if err != nil {
		return receipt{}, errUnconfirmed // and never a conflict or a refusal, because w has been written
	}
	return r, nil
}
