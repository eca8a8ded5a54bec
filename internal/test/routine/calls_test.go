package routine

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker"
)

// A call is something that an application does. Its function prepares what it needs, calls event
// just before the request that is to meet the event, and returns the first error.
type call struct {
	name string
	run  func(s *scene, key string, event func()) error
	// needsReply means that the call reports an unknown outcome if its reply is lost.
	needsReply bool
	// costly means that the call reads every scene's keys, so it meets only the thorough events.
	costly bool
}

func (c call) applies(d *deployment, e event) bool {
	unknowable := c.needsReply && e.losesReply
	return !unknowable && c.name != d.lacks && (e.thorough || !c.costly)
}

var calls = []call{
	{name: "Acquire without waiting", run: acquireFreeKey},
	{name: "Acquire after a wait", run: acquireHeldKey},
	{name: "Extend", run: extend},
	{name: "Release", run: release},
	{name: "Ping", run: ping},
	{name: "Inspect", run: inspect},
	{name: "List", run: list, costly: true},
	{name: "Break", run: breakLock, needsReply: true},
	{name: "WriteRecord", run: writeRecord},
}

func acquireFreeKey(s *scene, key string, event func()) error {
	event()
	return s.client.Do(s.ctx, key, nothing, locker.WithNoWait())
}

func acquireHeldKey(s *scene, key string, event func()) error {
	const hold = 50 * time.Millisecond // long enough for the waiter to find the key held
	lock, err := s.rival.Acquire(s.ctx, key)
	if err != nil {
		return fmt.Errorf("the rival: %w", err)
	}
	event()
	released := make(chan error, 1)
	time.AfterFunc(hold, func() { released <- lock.Release(s.ctx) })
	return errors.Join(s.client.Do(s.ctx, key, nothing), <-released)
}

func extend(s *scene, key string, event func()) error {
	return s.client.Do(s.ctx, key, func(_ context.Context, lock *locker.Lock) error {
		event()
		return lock.Extend(s.ctx)
	})
}

func release(s *scene, key string, event func()) error {
	lock, err := s.client.Acquire(s.ctx, key)
	if err != nil {
		return err
	}
	event()
	return lock.Release(s.ctx)
}

func ping(s *scene, _ string, event func()) error {
	event()
	return s.client.Ping(s.ctx)
}

func inspect(s *scene, key string, event func()) error {
	event()
	_, err := s.client.Inspect(s.ctx, key)
	return err
}

func list(s *scene, _ string, event func()) error {
	event()
	for _, err := range s.client.List(s.ctx) {
		return err // the first page is enough
	}
	return nil
}

func breakLock(s *scene, key string, event func()) error {
	lock, err := s.rival.Acquire(s.ctx, key)
	if err != nil {
		return fmt.Errorf("the rival: %w", err)
	}
	event()
	return s.client.Break(s.ctx, key, lock.Token())
}

func writeRecord(s *scene, key string, event func()) error {
	store, ok := locker.As[locker.RecordStore](s.client.Locker())
	if !ok {
		return errors.ErrUnsupported
	}
	if _, err := store.ClaimRecord(s.ctx, key, 1); err != nil {
		return err
	}
	event()
	return store.WriteRecord(s.ctx, locker.Record{Key: key, Token: 1, Seq: 1, Value: []byte("checkpoint")})
}

func nothing(context.Context, *locker.Lock) error { return nil }
