package casbackend

import (
	"context"
	"time"
)

// maxSilentPolls is maxSilence in poll intervals. With the default poll interval and TTL, that exceeds
// the time between a Client's renewals, so the stream of a held lock is not silent for that long.
const maxSilentPolls = 20

// maxSilence is how long a waiter trusts a stream that delivers nothing.
func (b *Backend) maxSilence() time.Duration { return maxSilentPolls * b.opts.PollInterval }

// wait decides when one Acquire reads its key again.
type wait struct {
	*Backend
	key      string
	released chan struct{} // by this Backend

	watch    *watch    // nil unless one is open
	version  Version   // the latest that the watch is known to have seen
	fired    bool      // the last pause ended because Watch reported a change
	timedOut bool      // the last pause ended without news
	endings  int       // how many watches have ended since one last reported a real change
	reopen   time.Time // no watch is opened earlier
}

// watch is a running call of Stream or Watch.
type watch struct {
	cancel  context.CancelFunc
	streams bool
	writes  chan Entry // holds a stream's latest write
	ended   chan error
}

func (b *Backend) startWait(key string) *wait {
	return &wait{Backend: b, key: key, released: b.waiters.add(key)}
}

func (w *wait) end() {
	w.closeWatch()
	w.waiters.remove(w.key, w.released)
}

// pause returns when the key, last read as e, may be free or have a new holder. Without a stream,
// that is after poll at the latest. It never takes longer than limit.
func (w *wait) pause(ctx context.Context, poll time.Duration, e Entry, limit time.Duration) {
	w.keepWatching(ctx, e.Version)
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	timer := time.NewTimer(poll)
	defer timer.Stop()
	nextPoll := time.Now().Add(poll)
	var writes <-chan Entry
	var ended <-chan error
	if w.watch != nil {
		writes = w.watch.writes
		ended = w.watch.ended
		if w.watch.streams && e.held() {
			// Now is rounded down, so the lease can end up to one tick sooner than it seems.
			earliestExpiry := e.Written.Add(e.TTL - w.resolution)
			timer.Reset(w.quiet(earliestExpiry.Sub(e.Now), poll))
		}
	}
	for {
		select {
		case write := <-writes:
			w.version = write.Version
			w.endings = 0
			isRenewal := write.TTL != 0 && write.ID == e.ID
			if !isRenewal {
				return
			}
			timer.Reset(w.quiet(write.TTL, poll))
		case err := <-ended:
			changed := err == nil && !w.watch.streams
			w.watch.cancel()
			w.watch = nil
			writes, ended = nil, nil
			w.delayReopen()
			w.endings++
			if changed {
				w.fired = true
				return
			}
			timer.Reset(time.Until(nextPoll))
		case <-timer.C:
			w.timedOut = true
			return
		case <-w.released:
			return
		case <-ctx.Done():
			return
		}
	}
}

// quiet returns how long a waiter with a stream need not read a lease that lasts for d.
func (w *wait) quiet(d, poll time.Duration) time.Duration {
	d = max(d, poll) // a stream never causes more reads than polling
	return min(d, w.maxSilence())
}

// delayReopen puts off the next watch, for longer the more watches have ended in vain.
func (w *wait) delayReopen() {
	delay := backoffFromZero(w.endings, w.opts.PollInterval, w.maxSilence())
	w.reopen = time.Now().Add(delay)
}

// keepWatching opens a watch for changes after the version, unless one is open and has missed nothing.
func (w *wait) keepWatching(ctx context.Context, version Version) {
	changed := version != w.version
	switch {
	case w.fired && !changed:
		w.delayReopen() // a Watcher that does not wait must not cause a busy loop
	case w.fired:
		w.endings = 0
		w.reopen = time.Time{}
	case w.watch != nil && changed:
		// A stream gets one pause to deliver the write that the waiter has already read.
		mayCatchUp := w.watch.streams && !w.timedOut
		if !mayCatchUp {
			w.closeWatch()
		}
	}
	w.fired = false
	w.timedOut = false

	needsWatch := w.watch == nil && version != ""
	if needsWatch && !time.Now().Before(w.reopen) {
		w.openWatch(ctx, version)
	}
}

// openWatch starts a call of Stream or Watch, if the store has either.
func (w *wait) openWatch(ctx context.Context, version Version) {
	var call func(context.Context) error
	opened := &watch{writes: make(chan Entry, 1), ended: make(chan error, 1)}
	switch store := w.store.(type) {
	case Streamer:
		opened.streams = true
		call = func(ctx context.Context) error { return store.Stream(ctx, w.key, version, opened.deliver) }
	case Watcher:
		call = func(ctx context.Context) error { return store.Watch(ctx, w.key, version) }
	default:
		return
	}
	ctx, opened.cancel = context.WithCancel(ctx)
	go func() { opened.ended <- call(ctx) }()
	w.watch = opened
	w.version = version
}

func (w *wait) closeWatch() {
	if w.watch != nil {
		w.watch.cancel()
		<-w.watch.ended //nolint:errcheck // the result of a canceled watch means nothing
		w.watch = nil
	}
}

// deliver replaces the write that the waiter has not received yet, if there is one.
func (w *watch) deliver(version Version, rec Record) {
	select {
	case <-w.writes:
	default:
	}
	w.writes <- Entry{Version: version, Record: rec}
}
