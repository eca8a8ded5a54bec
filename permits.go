package locker

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
)

// MaxPermits is the largest value that [WithPermits] accepts.
const MaxPermits = 64

// WithPermits turns a key into a semaphore with at most n holders, for n from 1 to [MaxPermits].
//
// Each holder locks one of n slots. Slot 0 is the key itself, and slot i is the key followed by
// "#slot" and i. A call tries one slot, inspects the others, and takes a free one. The inspection is
// one request to a [BatchInspector], or two concurrent rounds to an [Inspector]. On other backends the
// call tries the slots one by one, as it also does before it believes an Inspector that may belong
// to a wrapped backend. Concurrent calls of one Client share what they find.
//
// If all slots are held, a Client's callers wait in FIFO order. The first of them waits at the
// server for one slot. The Client polls the others, every 250 ms for up to 8 permits and every
// 2 seconds for 64, and shortly before a wait ends. A permit that the same Client releases is reused
// at once.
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
			holders = append(holders, c.addLocalWaiters(slotKey(key, seen.slot), seen.Holding))
		}
	}
	return holders, nil
}

const slotSuffix = "#slot"

func slotKey(key string, slot int) string {
	if slot <= 0 {
		return key
	}
	return key + slotSuffix + strconv.Itoa(slot)
}

// splitSlotKey is the inverse of slotKey.
func splitSlotKey(key string) (name string, slot int) {
	if i := strings.LastIndex(key, slotSuffix); i >= 0 {
		slot, err := strconv.Atoi(key[i+len(slotSuffix):])
		if err == nil && slotKey(key[:i], slot) == key && slot < MaxPermits {
			return key[:i], slot
		}
	}
	return key, 0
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
			holding, err := c.inspectServer(ctx, slotKey(key, slot))
			states[i] = slotState{holding, slot, err}
		})
	}
	calls.Wait()
	return states
}

// doubtsInspector reports whether Inspect may read other keys than Acquire locks; see [Inspector].
func (c *Client) doubtsInspector() bool {
	inspector, ok := As[Inspector](c.locker)
	if !ok {
		return false
	}
	own, ok := inspector.(interface{ InspectsFor(Inspector) bool })
	return !ok || !own.InspectsFor(inspector)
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

// otherSlots returns the slots that may be free, in the order in which to try them. The order is
// random, to spread callers over the slots. Those that this Client holds without renewal come last.
func (c *Client) otherSlots(key string, permits int) []int {
	var others, unrenewed []int
	for _, slot := range rand.Perm(permits) {
		switch own := c.queue.holderOf(slotKey(key, slot), anyLock); {
		case own == nil || own.Err() != nil:
			others = append(others, slot)
		case !own.isRenewed():
			unrenewed = append(unrenewed, slot)
		}
	}
	return append(others, unrenewed...)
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
