package castest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/locker/locker"
)

const (
	maxEnded = 16               // request IDs remembered per key
	ttlCap   = 10 * time.Second // of CappedTTL and CappedExtend
)

var (
	errEnded   = errors.New("request was already released or withdrawn")
	errForeign = errors.New("lease was granted by another backend")
)

// Acquire implements [locker.Locker].
func (b *Backend) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if err := req.Validate(); err != nil {
		return locker.Lease{}, wrap("acquire", req.Key, err)
	}
	poll := time.NewTicker(pollInterval)
	defer poll.Stop()
	for waited := false; ; waited = true {
		lease, err := b.tryAcquire(ctx, req, waited)
		if !errors.Is(err, locker.ErrHeld) {
			if waited && err != nil && ctx.Err() != nil {
				err = fmt.Errorf("%w: %w", err, locker.ErrHeld)
			}
			return lease, wrap("acquire", req.Key, err)
		}
		if req.NoWait {
			return lease, err
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
		case <-b.open.Done():
		}
	}
}

func (b *Backend) tryAcquire(ctx context.Context, req locker.Request, waited bool) (locker.Lease, error) {
	lease := locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL, State: b.addr}
	for {
		read, start, err := b.get(ctx, req.Key)
		_, withdrawn := b.withdrawn.Load(req.ID)
		rec := &read.Record
		switch {
		case err != nil:
			return locker.Lease{}, err
		case withdrawn || slices.Contains(rec.Ended, req.ID):
			return locker.Lease{}, errEnded
		case b.owns(lease, read):
			lease.Token = rec.Token
		case read.held():
			held := &locker.HeldError{Key: req.Key, Holder: rec.Holder, Remaining: rec.Expires - read.Now}
			return locker.Lease{}, held
		case b.bug != StaleToken || lease.Token == 0:
			lease.Token = rec.Token + 1
		}
		lease.Start = start
		if b.bug == StartAtWrite {
			lease.Start = time.Now()
		}
		if b.bug == RepeatKeepsExpiry && read.held() {
			return lease, nil
		}
		force := b.acquiresBlindly(read, waited)
		rec.Owner, rec.Holder, rec.Token = req.ID, req.Holder, lease.Token
		rec.Expires = read.Now + b.storedTTL(req.TTL, CappedTTL)
		if after, err := b.swap(ctx, req.Key, read, force); err != nil {
			return locker.Lease{}, err
		} else if after.Written {
			return lease, nil
		}
	}
}

// Extend implements [locker.Locker].
func (b *Backend) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if lease.State != b.addr {
		return lease, wrap("extend", lease.Key, errForeign)
	}
	for check := true; ; check = b.bug != ExtendChecksOnce {
		read, start, err := b.get(ctx, lease.Key)
		if err != nil {
			return lease, wrap("extend", lease.Key, err)
		}
		if check && !b.owns(lease, read) {
			return lease, locker.ErrLost
		}
		read.Record.Expires = read.Now + b.storedTTL(lease.TTL, CappedExtend)
		after, err := b.swap(ctx, lease.Key, read, b.bug == BlindExtend)
		if after.Written || err != nil && b.bug == ExtendAssumesWritten {
			lease.Start = start
			return lease, nil
		}
		if err != nil {
			return lease, wrap("extend", lease.Key, err)
		}
		// If an overlapping Extend of this lease won, share its result. On a slow network,
		// retries would keep conflicting until the lease expired.
		start = start.Add(min(0, after.Record.Expires-read.Record.Expires))
		if b.owns(lease, after) && start.After(lease.Start) {
			lease.Start = start
			return lease, nil
		}
	}
}

// Release implements [locker.Locker]. A clean-up of a free key makes sure that its version changes,
// so that the swap of an Acquire that is still in flight fails.
func (b *Backend) Release(ctx context.Context, lease locker.Lease) error {
	cleanup := lease.Token == 0 && lease.State == nil
	if !cleanup && lease.State != b.addr {
		return wrap("release", lease.Key, errForeign)
	}
	if cleanup {
		b.withdrawn.Store(lease.ID, true)
	}
	force := cleanup && b.bug == BlindCleanup || !cleanup && b.bug == BlindRelease
	for conflicted := false; ; conflicted = true {
		read, _, err := b.get(ctx, lease.Key)
		rec := &read.Record
		switch {
		case err != nil || slices.Contains(rec.Ended, lease.ID):
			return wrap("release", lease.Key, err)
		case b.owns(lease, read):
			rec.Owner = ""
		case !cleanup:
			if b.bug == ReleaseClearsExpired && rec.Owner == lease.ID {
				rec.Owner = ""
				_, _ = b.swap(ctx, lease.Key, read, true) // the lease is lost either way
			}
			return locker.ErrLost
		case conflicted || read.held():
			return nil // another write has changed the version
		}
		rec.Ended = append(rec.Ended[max(0, len(rec.Ended)+1-maxEnded):], lease.ID)
		if after, err := b.swap(ctx, lease.Key, read, force); after.Written || err != nil {
			return wrap("release", lease.Key, err)
		}
	}
}

func (b *Backend) owns(lease locker.Lease, read Reply) bool {
	if b.bug == OwnerByLabel && lease.Holder != "" {
		return read.held() && read.Record.Holder == lease.Holder
	}
	return read.held() && read.Record.Owner == lease.ID
}

func (b *Backend) acquiresBlindly(read Reply, waited bool) bool {
	switch {
	case waited:
		return b.bug == BlindWaiter
	case read.Version == 0:
		return b.bug == BlindCreate
	case read.Record.Owner == "":
		return b.bug == BlindReuse
	default:
		return b.bug == BlindTakeover
	}
}

// storedTTL returns ttl, or at most ttlCap if the given bug is planted.
func (b *Backend) storedTTL(ttl time.Duration, capped Bug) time.Duration {
	if b.bug == capped {
		return min(ttl, ttlCap)
	}
	return ttl
}
