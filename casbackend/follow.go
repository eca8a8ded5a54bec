package casbackend

import (
	"context"
	"sync"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
)

// A waiter for a permit inspects every slot several times a second. On a Streamer, the Backend answers
// those polls from one stream per slot, which it trusts no longer than a plain waiter trusts its own.

// maxFollowed bounds the streams, each of which can cost a connection. Further keys are read.
const maxFollowed = 2 * locker.MaxPermits

// followers has the streams of the keys that are being polled.
type followers struct {
	mu    sync.Mutex
	byKey map[string]*follower
}

// follower is what one stream has delivered. The mutex of followers guards it.
type follower struct {
	version Version
	holding locker.Holding
	trusted time.Time // until then, the key need not be read
	ended   bool      // the stream has failed, and the key is read until another may be opened

	stop context.CancelFunc
	idle *time.Timer // calls stop when the polls have ceased
}

// followed returns the key's holder, if a stream can tell.
func (b *Backend) followed(key string) (locker.Holding, bool) {
	b.followers.mu.Lock()
	defer b.followers.mu.Unlock()
	f := b.followers.byKey[key]
	if f == nil {
		return locker.Holding{}, false
	}
	f.idle.Reset(b.maxSilence())
	upToDate := !f.ended && time.Now().Before(f.trusted)
	return f.holding, upToDate
}

// follow opens a stream for a key that a poll has read as e, unless one is open and has missed nothing.
func (b *Backend) follow(key string, e Entry) {
	streamer, ok := b.store.(Streamer)
	if !ok || e.Version == "" {
		return
	}
	b.followers.mu.Lock()
	defer b.followers.mu.Unlock()
	f := b.followers.byKey[key]
	switch {
	case f == nil && len(b.followers.byKey) >= maxFollowed:
		return
	case f == nil:
		f = b.startFollower(streamer, key, e.Version)
	case f.version != e.Version && !f.ended: // the stream may have missed a write
		f.stop()
		f = b.startFollower(streamer, key, e.Version)
	}
	f.holding = holding(key, e)
	trust := b.maxSilence()
	if e.held() {
		trust = min(trust, e.remaining()-b.resolution) // the lease can end one tick sooner than it seems
	}
	f.trusted = time.Now().Add(trust)
}

// startFollower opens a stream. The caller holds the mutex of b.followers.
func (b *Backend) startFollower(streamer Streamer, key string, seen Version) *follower {
	ctx, stop := context.WithCancel(b.gate.Context())
	f := &follower{version: seen, stop: stop, idle: time.AfterFunc(b.maxSilence(), stop)}
	b.followers.byKey[key] = f
	b.gate.Go(func(context.Context) {
		defer b.followers.remove(key, f)
		// Whatever has ended the stream, the polls read the key meanwhile.
		_ = streamer.Stream(ctx, key, seen, func(version Version, rec Record) { b.noteChange(key, f, version, rec) })
		b.followers.markEnded(f)
		pace.Sleep(ctx, b.maxSilence())
	})
	return f
}

func (b *Backend) noteChange(key string, f *follower, version Version, rec Record) {
	b.followers.mu.Lock()
	defer b.followers.mu.Unlock()
	f.version = version
	f.holding = holding(key, Entry{Record: rec})
	trust := b.maxSilence()
	if rec.TTL > 0 {
		trust = min(trust, rec.TTL)
	}
	f.trusted = time.Now().Add(trust)
}

func (s *followers) markEnded(f *follower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.ended = true
}

func (s *followers) remove(key string, f *follower) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f.stop()
	f.idle.Stop()
	if s.byKey[key] == f {
		delete(s.byKey, key)
	}
}
