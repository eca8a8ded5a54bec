package checks

import (
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"time"

	"github.com/locker/locker"
)

// brokenReaders are backends with a bug in their shared leases.
var brokenReaders = []faultyLocker{
	{name: "readers exclude each other", checks: []string{"readers-exclusion", "readers-linearizable"}, server: always(changesRequests(func(req *locker.Request) { req.Shared = false }))},
	{name: "waiting readers enter one by one", checks: []string{"readers-queue"}, server: always(changesRequests(func(req *locker.Request) { req.Shared = req.Shared && req.NoWait }))},
	{name: "readers have a key of their own", checks: []string{"readers-exclusion"}, server: always(separateReaders)},
	{name: "a writer can downgrade", checks: []string{"readers-exclusion"}, server: always(passesOwn(false))},
	{name: "a session passes a waiting writer", checks: []string{"readers-waiting-writer"}, server: always(passesOwn(true))},
	{name: "readers stay behind a writer that gave up", checks: []string{"readers-waiting-writer"}, server: always(waitsUntilFree)},
	{name: "a dead writer stops readers", checks: []string{"readers-waiting-writer"}, server: always(changesRequests(waitingWriterLasts))},
	{name: "one reader's release frees all", checks: []string{"readers-release"}, server: onReaders(releaseFreesAll)},
	{name: "readers renew each other", checks: []string{"readers-expiry"}, server: onReaders(renewEachOther)},
	{name: "the last reader sets every expiry", checks: []string{"readers-expiry"}, server: onReaders(lastReaderSetsExpiry)},
	{name: "the expiry of a reader that left stays", checks: []string{"readers-expiry"}, server: onReaders(expiryStays)},
	{name: "readers are not renewed", checks: []string{"readers-expiry"}, server: onReaders(notRenewed)},
	{name: "a reader counts from the reply", checks: []string{"readers-partition"}, client: always(deadlineFromReply)},
	{name: "a waiting reader counts from the reply", checks: []string{"readers-partition"}, client: always(waiterCountsFromReply)},
	{name: "readers share a token", checks: []string{"readers-tokens"}, client: onReaders(shareToken)},
	{name: "readers' tokens run ahead", checks: []string{"readers-tokens"}, client: always(readerTokensAhead)},
	{name: "a repeated request is another reader", checks: []string{"readers-retries"}, server: eachTryIsNew},
	{name: "a released reader comes back", checks: []string{"readers-retries"}, server: always(comesBack)},
	{name: "a read unlock drops the write lock", checks: []string{"readers-retries"}, server: releaseWithoutOwner},
	{name: "inspect counts one reader", checks: []string{"readers-inspect"}, server: sees(oneReader)},
	{name: "break revokes the first reader", checks: []string{"readers-break"}, server: breaksAnything},
	{name: "a reader takes an extra request", checks: []string{"load-uncontended-reader"}, client: always(readerAsksTwice)},
}

func changesRequests(change func(*locker.Request)) fault {
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			change(&req)
			return f.Locker.Acquire(ctx, req)
		}
	}
}

func waitingWriterLasts(req *locker.Request) {
	if !req.Shared && !req.NoWait {
		req.TTL = longTTL
	}
}

// separateReaders stores readers under another key, where writers do not see them.
func separateReaders(f *faulty) {
	readers := new(leases)
	stored := func(lease locker.Lease) locker.Lease {
		if _, ok := readers.get(lease.ID); ok {
			lease.Key += "/readers"
		}
		return lease
	}
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		key := req.Key
		if req.Shared {
			readers.put(req.ID, locker.Lease{})
			req.Key += "/readers"
		}
		lease, err := f.Locker.Acquire(ctx, req)
		lease.Key = key
		return lease, err
	}
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		fresh, err := f.Locker.Extend(ctx, stored(lease))
		fresh.Key = lease.Key
		return fresh, err
	}
	f.release = func(ctx context.Context, lease locker.Lease) error { return f.Locker.Release(ctx, stored(lease)) }
}

// passesOwn admits a refused reader if its Locker has held the key in the given mode, as a
// PostgreSQL session does.
func passesOwn(shared bool) fault {
	return func(f *faulty) {
		own := new(leases)
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			lease, err := f.Locker.Acquire(ctx, req)
			if err == nil && req.Shared == shared {
				own.put(req.Key, lease)
			}
			if held, ok := own.get(req.Key); ok && req.Shared && req.NoWait && errors.Is(err, locker.ErrHeld) {
				held.ID = req.ID
				return held, nil
			}
			return lease, err
		}
	}
}

// waitsUntilFree lets a queued reader in only when the earlier readers have left.
func waitsUntilFree(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if holding, _ := f.Locker.(locker.Inspector).Inspect(ctx, req.Key); holding.Waiters > 0 && !req.NoWait {
			req.Shared = false
		}
		return f.Locker.Acquire(ctx, req)
	}
}

// readerSet is the unreleased readers of all of a suite's Lockers.
type readerSet struct{ leases }

func (s *readerSet) of(key string) []locker.Lease {
	return slices.DeleteFunc(s.all(), func(lease locker.Lease) bool { return lease.Key != key })
}

// onReaders returns a fault that knows every reader.
func onReaders(broken func(*faulty, *readerSet)) func() fault {
	return func() fault {
		readers := new(readerSet)
		return func(f *faulty) {
			broken(f, readers)
			acquire, release := f.acquire, f.release
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				lease, err := acquire(ctx, req)
				if err == nil && req.Shared {
					readers.put(req.ID, lease)
				}
				return lease, err
			}
			f.release = func(ctx context.Context, lease locker.Lease) error {
				readers.drop(lease.ID)
				return release(ctx, lease)
			}
		}
	}
}

func releaseFreesAll(f *faulty, readers *readerSet) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		for _, other := range readers.of(lease.Key) {
			_ = f.Locker.Release(ctx, other) // it may have ended
		}
		return f.Locker.Release(ctx, lease)
	}
}

// setExpiry renews every reader of key for d.
func setExpiry(ctx context.Context, f *faulty, readers *readerSet, key string, d time.Duration) {
	for _, other := range readers.of(key) {
		other.TTL = d
		_, _ = f.Locker.Extend(ctx, other) // it may have ended
	}
}

func renewEachOther(f *faulty, readers *readerSet) {
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		for _, other := range readers.of(lease.Key) {
			_, _ = f.Locker.Extend(ctx, other) // it may have ended
		}
		return f.Locker.Extend(ctx, lease)
	}
}

func lastReaderSetsExpiry(f *faulty, readers *readerSet) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if req.Shared && req.TTL < longTTL {
			setExpiry(ctx, f, readers, req.Key, req.TTL)
		}
		return f.Locker.Acquire(ctx, req)
	}
}

func expiryStays(f *faulty, readers *readerSet) {
	f.release = func(ctx context.Context, lease locker.Lease) error {
		setExpiry(ctx, f, readers, lease.Key, lease.TTL)
		return f.Locker.Release(ctx, lease)
	}
}

func notRenewed(f *faulty, readers *readerSet) {
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		if first, ok := readers.get(lease.ID); ok && remaining(first) > 0 {
			lease.Start = time.Now()
			return lease, nil
		}
		return f.Locker.Extend(ctx, lease)
	}
}

func shareToken(f *faulty, readers *readerSet) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if others := readers.of(req.Key); err == nil && len(others) > 0 {
			lease.Token = others[0].Token
		}
		return lease, err
	}
}

// readerTokensAhead takes readers' tokens from a counter that writers do not use.
func readerTokensAhead(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if req.Shared {
			lease.Token += 1000
		}
		return lease, err
	}
}

func oneReader(h locker.Holding) locker.Holding {
	h.Readers = min(h.Readers, 1)
	return h
}

func readerAsksTwice(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if req.Shared {
			_ = f.Locker.Release(ctx, locker.Lease{Key: req.Key, ID: rand.Text()})
		}
		return f.Locker.Acquire(ctx, req)
	}
}
