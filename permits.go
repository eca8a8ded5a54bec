package locker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
)

// MaxPermits is the largest value that [WithPermits] accepts.
const MaxPermits = 64

// WithPermits turns a key into a semaphore with at most n holders, for n from 1 to [MaxPermits].
//
// Each holder locks one of n slots. Slot 0 is the key itself, and slot i is the key followed by
// "#slot" and i. A call tries one slot, inspects the others, and takes a free one. The inspection is
// one request to a [BatchInspector], or two concurrent rounds to an [Inspector]. On other backends the
// call tries the slots one by one. Concurrent calls of one Client share their inspections.
//
// If all slots are held, a Client's callers wait in FIFO order. The first of them waits at the
// server for one slot. The Client polls the others, every 250 ms for up to 8 permits and every
// 2 seconds for 64. A permit that the same Client releases is reused at once.
//
// Tokens increase per slot, not per semaphore: fence with [Lock.Key], which names the slot.
// The server does not know n. If clients disagree, each uses its first n slots, and the largest n
// limits the number of holders. A plain lock on the key counts as n = 1.
func WithPermits(n int) Option {
	return option(func(s *settings) error {
		if n < 1 || n > MaxPermits {
			return fmt.Errorf("WithPermits(%d): the limit is 1 to %d", n, MaxPermits)
		}
		s.permits = n
		return nil
	})
}

// Slot returns the lock's slot, from 0 to n-1 under [WithPermits]. It is 0 for a plain lock.
func (l *Lock) Slot() int { return l.slot }

// InspectPermits returns the holders of a semaphore with n permits, in the order of their slots. It
// calls [Client.Inspect] for each slot, so the result is not a snapshot of one moment.
func (c *Client) InspectPermits(ctx context.Context, key string, n int) ([]Holding, error) {
	s := settings{ttl: MinTTL}
	if err := errors.Join(WithPermits(n).apply(&s), s.validateKey(key)); err != nil {
		return nil, &Error{Op: "inspect", Key: key, Err: err}
	}
	slots := make([]int, n)
	for i := range slots {
		slots[i] = i
	}
	var holders []Holding
	for _, seen := range c.inspectSlots(ctx, key, slots) {
		if seen.err != nil {
			return nil, seen.err
		}
		if seen.Token != 0 {
			holders = append(holders, seen.Holding)
		}
	}
	return holders, nil
}

func slotKey(key string, slot int) string {
	if slot <= 0 {
		return key
	}
	return key + "#slot" + strconv.Itoa(slot)
}

// slotState is the result of inspecting a slot.
type slotState struct {
	Holding
	slot int
	err  error
}

// mayBeFree is also true after an error, because an acquire can succeed where Inspect does not.
func (s slotState) mayBeFree() bool { return s.err != nil || s.Token == 0 }

// inspectSlots inspects slots concurrently. Unlike an acquire, that ties up no free permit.
func (c *Client) inspectSlots(ctx context.Context, key string, slots []int) []slotState {
	states := make([]slotState, len(slots))
	var calls sync.WaitGroup
	for i, slot := range slots {
		calls.Go(func() {
			holding, err := c.Inspect(ctx, slotKey(key, slot))
			states[i] = slotState{holding, slot, err}
		})
	}
	calls.Wait()
	return states
}

// inspectsInBatches reports whether readTokens takes one request.
func (c *Client) inspectsInBatches() bool {
	inspector, _ := As[Inspector](c.locker)
	batches, ok := As[BatchInspector](c.locker)
	return ok && batches.InspectsFor(inspector)
}

// readTokens is like inspectSlots for a caller that needs only the tokens.
func (c *Client) readTokens(ctx context.Context, key string, slots []int) []slotState {
	if len(slots) == 0 || !c.inspectsInBatches() {
		return c.inspectSlots(ctx, key, slots)
	}
	keys := make([]string, len(slots))
	for i, slot := range slots {
		keys[i] = slotKey(key, slot)
	}
	var tokens []uint64
	err := administer(ctx, c, "inspect", key, func(ctx context.Context, backend BatchInspector) (err error) {
		tokens, err = backend.InspectTokens(ctx, keys)
		return err
	})
	states := make([]slotState, len(slots))
	for i, slot := range slots {
		if states[i] = (slotState{slot: slot, err: err}); i < len(tokens) {
			states[i].Token = tokens[i]
		}
	}
	return states
}

// otherSlots returns the slots that this Client does not hold. The order is random, to spread
// callers over the slots.
func (c *Client) otherSlots(key string, permits int) []int {
	return slices.DeleteFunc(rand.Perm(permits), func(slot int) bool {
		holder := c.queue.holderOf(slotKey(key, slot))
		return holder != nil && holder.Err() == nil
	})
}

// rounds splits slots for readTokens. Where each slot costs a request, a small round comes first. It
// finds a free slot unless the semaphore is almost full.
func (c *Client) rounds(slots []int) [][]int {
	const sample = 8
	if len(slots) <= sample || c.inspectsInBatches() {
		return [][]int{slots}
	}
	return [][]int{slots[:sample], slots[sample:]}
}

// tryPermit is like attempt for any one of the key's slots, with s.noWait set.
func (c *Client) tryPermit(ctx, wait context.Context, key string, s *settings) (*Lock, error) {
	slots := c.otherSlots(key, s.permits)
	if len(slots) == 0 {
		return nil, &HeldError{Key: key}
	}
	if l, err := c.attempt(ctx, wait, key, slots[0], s); !errors.Is(err, ErrHeld) {
		return l, err
	}
	for _, round := range c.rounds(slots[1:]) {
		for _, seen := range c.scanSlots(ctx, wait, key, round) {
			if !seen.mayBeFree() {
				continue
			}
			if l, err := c.attempt(ctx, wait, key, seen.slot, s); !errors.Is(err, ErrHeld) {
				return l, err
			}
		}
	}
	return nil, &HeldError{Key: key}
}
