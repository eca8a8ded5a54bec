package locker

import (
	"context"
	"sync"
)

// scans runs one scan of a key's slots at a time. Callers share the next scan, and never join a
// running one, whose results could be older than their call.
type scans struct {
	mu   sync.Mutex
	next map[string]*scan // has the key while runScans runs; nil if no caller waits for another scan
}

// scan inspects every slot that one of its callers wants.
type scan struct {
	ctx    context.Context // has the values of the first caller's context
	wanted [MaxPermits]bool
	states [MaxPermits]slotState // valid once done is closed
	done   chan struct{}
}

// scanSlots is like readTokens, but shares the requests with concurrent callers.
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

// joinScan adds slots to the key's next scan.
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
	for sc := c.scans.take(key); sc != nil; sc = c.scans.take(key) {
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
