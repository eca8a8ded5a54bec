package locker

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// tryPermit is like attempt for any one of the key's slots, with s.noWait set.
func (c *Client) tryPermit(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	slots := c.candidateSlots(key, s.permits)
	if len(slots) == 0 {
		return nil, &HeldError{Key: key}
	}
	misses, began := c.misses.join(key)
	defer c.misses.leave(key)
	try := func(slot int) (*Lock, error) {
		sent := misses.tick()
		l, err := c.attempt(ctx, wait, key, slot, s)
		if errors.Is(err, ErrHeld) {
			misses.record(slot, sent)
		}
		return l, err
	}

	// Guess first: if the slot is free, the permit takes one round trip. Here and below, a grant or
	// any error but ErrHeld ends the call.
	if l, err := try(slots[0]); !errors.Is(err, ErrHeld) {
		return l, err
	}

	// Inspect the other slots, and try those that look free.
	for _, round := range c.inspectionRounds(slots[1:]) {
		for _, seen := range c.scanSlots(ctx, wait, key, round) {
			if !seen.mayBeFree() {
				continue
			}
			if l, err := try(seen.slot); !errors.Is(err, ErrHeld) {
				return l, err
			}
		}
	}
	if !c.doubtsInspector() {
		return nil, &HeldError{Key: key}
	}

	// The inspections may have read the wrong keys, so only an attempt proves that a slot is held.
	for _, slot := range slots {
		if misses.heldSince(slot, began) {
			continue
		}
		l, err := try(slot)
		outOfTime := errors.Is(err, context.DeadlineExceeded) && !namesCause(err)
		if outOfTime { // the inspections and the attempts so far agree
			return nil, fmt.Errorf("%w: %w", err, &HeldError{Key: key})
		}
		if !errors.Is(err, ErrHeld) {
			return l, err
		}
	}
	return nil, &HeldError{Key: key}
}

// A miss is an attempt that found its slot held. Concurrent calls of tryPermit share their misses, so
// that they do not each try every slot.
type misses struct {
	mu    sync.Mutex
	byKey map[string]*slotMisses // only keys that have a caller
}

// slotMisses holds the misses of one key. It orders calls and attempts by ticks, because a clock can
// give them the same time.
type slotMisses struct {
	callers int // guarded by misses.mu

	mu     sync.Mutex
	ticks  uint64
	latest [MaxPermits]uint64 // the tick at which each slot's latest miss was sent
}

// join adds a caller, which must call leave. It returns the tick at which the call began.
func (m *misses) join(key string) (*slotMisses, uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.byKey[key] == nil {
		m.byKey[key] = new(slotMisses)
	}
	slots := m.byKey[key]
	slots.callers++
	return slots, slots.tick()
}

// leave undoes join.
func (m *misses) leave(key string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	slots := m.byKey[key]
	slots.callers--
	if slots.callers == 0 {
		delete(m.byKey, key)
	}
}

// tick returns a number that is greater than all that it returned before.
func (m *slotMisses) tick() uint64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.ticks++
	return m.ticks
}

// record notes a miss whose request was sent at the given tick.
func (m *slotMisses) record(slot int, sent uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.latest[slot] = max(m.latest[slot], sent)
}

// heldSince reports whether an attempt that was sent after the given tick found the slot held.
func (m *slotMisses) heldSince(slot int, tick uint64) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.latest[slot] > tick
}

// scans runs one scan of a key's slots at a time. Callers share the next scan, and never join a
// running one, whose results could be older than their call.
type scans struct {
	mu sync.Mutex
	// next has an entry for a key as long as runScans runs for it. The value is the scan that callers
	// can still join, or nil if none has asked for another.
	next map[string]*scan
}

// scan inspects every slot that one of its callers wants.
type scan struct {
	ctx    context.Context // has the values of the first caller's context
	wanted [MaxPermits]bool
	states [MaxPermits]slotState // valid once done is closed
	done   chan struct{}
}

// scanSlots is like readTokens, but shares the requests with concurrent callers. If wait ends first,
// it reports the error for one slot. The caller then tries that slot, and fails with wait's error.
func (c *Client) scanSlots(ctx, wait context.Context, key string, slots []int) []slotState {
	if len(slots) == 0 {
		return nil
	}
	sc := c.joinScan(ctx, key, slots)
	select {
	case <-sc.done:
	case <-wait.Done():
		return []slotState{{slot: slots[0], err: wait.Err()}}
	}
	states := make([]slotState, len(slots))
	for i, slot := range slots {
		states[i] = sc.states[slot]
	}
	return states
}

// joinScan adds slots to the key's next scan, and makes sure that it will run.
func (c *Client) joinScan(ctx context.Context, key string, slots []int) *scan {
	c.scans.mu.Lock()
	defer c.scans.mu.Unlock()
	sc, running := c.scans.next[key]
	if sc == nil {
		sc = &scan{ctx: context.WithoutCancel(ctx), done: make(chan struct{})}
		c.scans.next[key] = sc
	}
	for _, slot := range slots {
		sc.wanted[slot] = true
	}
	if !running {
		c.work.Go(func() { c.runScans(key) })
	}
	return sc
}

// runScans runs the key's scans until no caller waits for another.
func (c *Client) runScans(key string) {
	for {
		sc := c.scans.take(key)
		if sc == nil {
			return
		}
		var slots []int
		for slot, wanted := range sc.wanted {
			if wanted {
				slots = append(slots, slot)
			}
		}
		call := within(sc.ctx, c.ctx, inspectTimeout)
		for _, seen := range c.readTokens(call, key, slots) {
			sc.states[seen.slot] = seen
		}
		call.end()
		close(sc.done)
	}
}

// take closes the key's next scan to new callers and returns it. If there is none, it forgets the key.
func (s *scans) take(key string) *scan {
	s.mu.Lock()
	defer s.mu.Unlock()
	sc := s.next[key]
	if sc == nil {
		delete(s.next, key)
	} else {
		s.next[key] = nil
	}
	return sc
}
