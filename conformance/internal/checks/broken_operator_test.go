package checks

import (
	"context"
	"errors"
	"iter"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/locker/locker"
)

// operated is a Locker with a replaceable Inspect, List and Break.
type operated struct {
	*connection
	inspect func(context.Context, string) (locker.Holding, error)
	list    func(context.Context) iter.Seq2[locker.Holding, error]
	breaks  func(context.Context, locker.Holding) error
}

func (o *operated) Inspect(ctx context.Context, key string) (locker.Holding, error) {
	return o.inspect(ctx, key)
}

func (o *operated) List(ctx context.Context) iter.Seq2[locker.Holding, error] { return o.list(ctx) }

func (o *operated) Break(ctx context.Context, held locker.Holding) error { return o.breaks(ctx, held) }

// operators returns a fault in Inspect, List or Break.
func operators(change func(o *operated)) func() fault {
	return always(func(f *faulty) {
		c := f.Locker.(*connection)
		o := &operated{connection: c, inspect: c.Inspect, list: c.List, breaks: c.Break}
		change(o)
		f.Locker = o
	})
}

// sees returns a fault that changes the result of Inspect.
func sees(other func(locker.Holding) locker.Holding) func() fault {
	return operators(func(o *operated) {
		o.inspect = func(ctx context.Context, key string) (locker.Holding, error) {
			holding, err := o.connection.Inspect(ctx, key)
			return other(holding), err
		}
	})
}

// trustsAnyone vouches for every Inspector, and is not a BatchInspector.
type trustsAnyone struct{ *connection }

func (trustsAnyone) InspectsFor(locker.Inspector) bool { return true }

func inspectsForAnyone(f *faulty) { f.Locker = trustsAnyone{f.Locker.(*connection)} }

// tokenBatches is a BatchInspector with optional faults.
type tokenBatches struct {
	*connection
	sorted    bool // the tokens are in the order of the sorted keys
	forAnyone bool
}

func inspectsInBatches(b tokenBatches) func() fault {
	return always(func(f *faulty) { f.Locker = tokenBatches{f.Locker.(*connection), b.sorted, b.forAnyone} })
}

func (b tokenBatches) InspectsFor(i locker.Inspector) bool {
	return b.forAnyone || i == locker.Inspector(b)
}

func (b tokenBatches) InspectTokens(ctx context.Context, keys []string) (tokens []uint64, _ error) {
	if b.sorted {
		keys = slices.Sorted(slices.Values(keys))
	}
	for _, key := range keys {
		holding, err := b.Inspect(ctx, key)
		if err != nil {
			return nil, err
		}
		tokens = append(tokens, holding.Token)
	}
	return tokens, nil
}

func nothing(h locker.Holding) locker.Holding { return locker.Holding{Key: h.Key, Waiters: -1} }

// theFirst always reports the first holder of a key.
func theFirst() func(locker.Holding) locker.Holding {
	var mu sync.Mutex
	first := make(map[string]locker.Holding)
	return func(h locker.Holding) locker.Holding {
		mu.Lock()
		defer mu.Unlock()
		if known, ok := first[h.Key]; ok {
			known.Waiters = h.Waiters
			return known
		}
		if h.Token != 0 {
			first[h.Key] = h
		}
		return h
	}
}

func listsBut() fault {
	return operators(func(o *operated) {
		o.list = func(ctx context.Context) iter.Seq2[locker.Holding, error] {
			return func(yield func(locker.Holding, error) bool) {
				n := 0
				for holding, err := range o.connection.List(ctx) {
					if n++; n == 10 && err == nil {
						continue
					}
					if !yield(holding, err) {
						return
					}
				}
			}
		}
	})()
}

func listsOn() fault {
	return operators(func(o *operated) {
		o.list = func(ctx context.Context) iter.Seq2[locker.Holding, error] {
			return func(yield func(locker.Holding, error) bool) {
				for range 2 {
					for holding, err := range o.connection.List(ctx) {
						if !yield(holding, err) {
							return
						}
					}
				}
			}
		}
	})()
}

func breaksAnything() fault {
	return operators(func(o *operated) {
		o.breaks = func(ctx context.Context, held locker.Holding) error {
			holding, err := o.connection.Inspect(ctx, held.Key)
			if err != nil {
				return err
			}
			return o.connection.Break(ctx, holding)
		}
	})()
}

// firstLabel always reports the label of a key's first holder.
func firstLabel() fault {
	first := new(leases)
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			lease, err := f.Locker.Acquire(ctx, req)
			known, ok := first.get(req.Key)
			if err == nil && !ok {
				first.put(req.Key, lease)
			}
			if held, is := errors.AsType[*locker.HeldError](err); is && ok {
				held.Holder = known.Holder
			}
			return lease, err
		}
	}
}

// cutLabels truncates labels to 63 bytes.
func cutLabels(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		label := req.Holder
		req.Holder = label[:min(63, len(label))]
		if label == "first" {
			req.Holder = "f"
		}
		lease, err := f.Locker.Acquire(ctx, req)
		lease.Holder = label
		return lease, err
	}
}

// remainsOfAnother reports a refused request's own TTL as the remaining time.
func remainsOfAnother(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		lease, err := f.Locker.Acquire(ctx, req)
		if held, ok := errors.AsType[*locker.HeldError](err); ok {
			held.Remaining = req.TTL
		}
		return lease, err
	}
}

func lostAtRelease() fault {
	var mu sync.Mutex
	lost := make(map[string]func(locker.Reason))
	return func(f *faulty) {
		f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
			mu.Lock()
			lost[req.ID] = req.Lost
			mu.Unlock()
			return f.Locker.Acquire(ctx, req)
		}
		f.release = func(ctx context.Context, lease locker.Lease) error {
			err := f.Locker.Release(ctx, lease)
			mu.Lock()
			tell := lost[lease.ID]
			mu.Unlock()
			if err == nil && tell != nil {
				tell(locker.ReasonTaken)
			}
			return err
		}
	}
}

func lostTwice(f *faulty) {
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if tell := req.Lost; tell != nil {
			req.Lost = func(r locker.Reason) {
				tell(r)
				tell(r)
			}
		}
		return f.Locker.Acquire(ctx, req)
	}
}

// changing declares another Fallback on each call.
func changing() func(*locker.Capabilities) {
	var asked atomic.Int64
	return func(caps *locker.Capabilities) { caps.Fallback += fallbackPeriod * time.Duration(asked.Add(1)) }
}
