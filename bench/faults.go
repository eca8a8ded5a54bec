package main

import (
	"context"
	"math"
	"sync"
	"time"
)

// lost is how many locks a fault takes from their holder at once.
const lost = 10

// moment is when a fault comes after locks of shortTTL were taken: another one in each round, the same for all peers, because some
// renew often, some just at half of the TTL, and some never.
func (b *bench) moment() time.Duration {
	return shortTTL/2 + shortTTL*time.Duration(2*b.round+1)/time.Duration(4*b.rounds)
}

// crash kills a process that holds locks.
func crash(ctx context.Context, b *bench, p peer) ([]float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	keys := make([]string, lost)
	for i := range keys {
		keys[i] = b.key()
	}
	w, err := b.worker(ctx, p, job{TTL: shortTTL, Keys: keys, Hold: true})
	if err != nil {
		return nil, err
	}
	defer w.stop()
	clients, closeAll, err := b.open(ctx, p, 1, shortTTL)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	if err := w.ready(); err != nil {
		return nil, err
	}
	var waits []<-chan grant
	for _, key := range keys {
		waits = append(waits, await(ctx, clients[0], key))
	}
	settle(ctx, b.moment())
	killed := time.Now()
	w.stop()
	var gaps []float64
	for _, granted := range waits {
		g := <-granted
		if g.err != nil {
			return nil, g.err
		}
		gaps = append(gaps, g.at.Sub(killed).Seconds()/shortTTL.Seconds())
		if err := g.lock.unlock(); err != nil {
			return nil, err
		}
	}
	return []float64{percentile(gaps, 50)}, nil
}

// lossNotice cuts the link of a client that holds locks which others wait for.
func lossNotice(ctx context.Context, b *bench, p peer) ([]float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	wire, err := newProxy(ctx, b.url, 0)
	if err != nil {
		return nil, err
	}
	defer wire.close()
	holder, err := p.open(ctx, wire.url, shortTTL)
	if err != nil {
		return nil, err
	}
	defer func() {
		wire.close() // or what it says at its end would wait for answers
		_ = holder.close()
	}()
	others, closeAll, err := b.open(ctx, p, 1, shortTTL)
	if err != nil {
		return nil, err
	}
	defer closeAll()
	locks := make([]held, lost)
	waits := make([]<-chan grant, lost)
	for i := range locks {
		key := b.key()
		if locks[i], err = holder.lock(ctx, key); err != nil {
			return nil, err
		}
		waits[i] = await(ctx, others[0], key)
	}
	settle(ctx, b.moment())
	cut := time.Now()
	wire.partitioned.Store(true)
	told := make([]time.Time, lost)
	notices, enough := context.WithTimeout(ctx, 3*shortTTL)
	defer enough()
	var listening sync.WaitGroup
	for i, lock := range locks {
		listening.Go(func() {
			select {
			case <-lock.lost: // nil for those who never tell
				told[i] = time.Now()
			case <-notices.Done():
			}
		})
	}
	share, lead := math.NaN(), math.NaN()
	var grants []grant
	for _, granted := range waits {
		g := <-granted
		if g.err != nil {
			return nil, g.err
		}
		grants = append(grants, g)
	}
	if p.mute {
		enough()
	}
	listening.Wait()
	for i, g := range grants {
		after := told[i].Sub(cut).Seconds() / shortTTL.Seconds()
		before := float64(g.at.Sub(told[i])) / float64(time.Millisecond)
		switch {
		case told[i].IsZero(): // the worst of all
			share, lead = math.NaN(), math.NaN()
		case i == 0:
			share, lead = after, before
		default:
			share, lead = max(share, after), min(lead, before) // stays what is not a number
		}
		if err := g.lock.unlock(); err != nil {
			return nil, err
		}
	}
	return []float64{share, lead}, nil
}
