package compat

import (
	"fmt"
	"sync"
	"testing"

	"github.com/locker/locker/internal/test/compat/peer"
)

// A plain lock of any release on a slot's key takes that permit, and a waiter for a permit gets
// whichever slot it frees.
func testSlotKeys(t *testing.T, current, old *process) {
	req := peer.Request{Key: "slots", TTL: longTTL, Permits: 3}
	noWait := req
	noWait.NoWait = true
	var plain []peer.Request
	for _, key := range []string{"slots#slot2", "slots", "slots#slot1"} {
		plain = append(plain, old.acquire(key, longTTL))
	}
	for _, lock := range plain {
		current.wantError("Acquire", noWait, peer.ErrHeld)
		w := current.enqueueRequest(req, nil, 0)
		w.wantWaiting()
		old.do("Release", lock)
		if permit := wantNewer(t, w.granted(), lock); permit.Key != lock.Key {
			t.Fatalf("got slot %q after %q was released", permit.Key, lock.Key)
		}
		old.wantHeld(lock.Key)
	}
}

// When both versions compete for a semaphore, each slot has one holder at a time, its tokens
// increase, and every waiter is served.
func testPermitContention(t *testing.T, a, b *process) {
	const turns = 5
	req := peer.Request{Key: "semaphore", TTL: longTTL, Permits: 2}
	slots := map[string]*criticalSection{"semaphore": {}, "semaphore#slot1": {}}
	turn := func(p *process) error {
		reply, err := p.call("Acquire", req)
		if err != nil {
			return err
		}
		if slots[reply.Key] == nil {
			return fmt.Errorf("%s version got the unknown slot %q", p.name, reply.Key)
		}
		return slots[reply.Key].use(p, reply)
	}
	var wg sync.WaitGroup
	for _, p := range []*process{a, a, a, b, b, b} {
		wg.Go(func() {
			for n := 0; n < turns && !t.Failed(); n++ {
				if err := turn(p); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
}
