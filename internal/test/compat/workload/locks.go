package workload

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

const (
	key = "k"
	ms  = time.Millisecond
)

// A caller is a group of goroutines that take the key in a loop.
type caller struct {
	key         string        // the default is the key that all share
	goroutines  int           // the default is 1
	hold        time.Duration // varies by a tenth
	rest        time.Duration // before each call; varies by half
	try         bool
	wait        time.Duration // 0 for no limit
	timeout     time.Duration // of the call's context; 0 for none
	canceled    bool          // the context has no deadline, and is canceled after timeout
	punctual    bool          // a call that returns after its context has ended counts as failed
	permits     int
	noHeartbeat bool
}

func (c caller) String() string {
	name := fmt.Sprintf("%dx%v", max(1, c.goroutines), c.hold)
	add := func(set bool, text string) {
		if set {
			name += "," + text
		}
	}
	add(c.rest > 0, "rest="+c.rest.String())
	add(c.try, "try")
	add(c.wait > 0, "wait="+c.wait.String())
	add(c.timeout > 0, "timeout="+c.timeout.String())
	add(c.canceled, "canceled")
	add(c.punctual, "punctual")
	add(c.permits > 0, fmt.Sprint("permits=", c.permits))
	add(c.noHeartbeat, "no-heartbeat")
	return name
}

func (c caller) options() []locker.DoOption {
	opts := []locker.DoOption{locker.WithPermits(max(1, c.permits))}
	if c.try {
		opts = append(opts, locker.WithNoWait())
	}
	if c.wait > 0 {
		opts = append(opts, locker.WithWait(c.wait))
	}
	if c.noHeartbeat {
		opts = append(opts, locker.WithoutHeartbeat())
	}
	return opts
}

// retryDelay follows a call that failed.
const retryDelay = 50 * ms

// call rests, and then makes and counts one call.
func (c caller) call(ctx context.Context, p *process, random *rand.Rand) {
	time.Sleep(vary(random, c.rest, c.rest/2))
	ctx, cancel := c.newContext(ctx)
	defer cancel()
	err := p.client.Do(ctx, cmp.Or(c.key, key), func(ctx context.Context, _ *locker.Lock) error {
		time.Sleep(vary(random, c.hold, c.hold/10))
		return ctx.Err()
	}, c.options()...)
	if err == nil && c.punctual {
		err = ctx.Err()
	}
	p.countCall(err)
	if err != nil {
		time.Sleep(retryDelay)
	}
}

// newContext returns the context of one call.
func (c caller) newContext(ctx context.Context) (context.Context, context.CancelFunc) {
	switch {
	case c.timeout == 0:
		return ctx, func() {}
	case c.canceled:
		ctx, cancel := context.WithCancel(ctx)
		time.AfterFunc(c.timeout, cancel)
		return ctx, cancel
	}
	return context.WithTimeout(ctx, c.timeout)
}

func vary(random *rand.Rand, d, by time.Duration) time.Duration {
	return d - by + time.Duration(random.Int64N(int64(2*by)+1))
}

// repeat makes n calls from one goroutine.
func (c caller) repeat(ctx context.Context, p *process, n int) {
	random := rand.New(rand.NewPCG(1, 0))
	for range n {
		c.call(ctx, p, random)
	}
}

// loop makes calls until stop is called.
func (c caller) loop(ctx context.Context, p *process) (stop func()) {
	var stopped atomic.Bool
	var loops sync.WaitGroup
	for i := range max(1, c.goroutines) {
		random := rand.New(rand.NewPCG(2, uint64(i)))
		loops.Go(func() {
			for !stopped.Load() {
				c.call(ctx, p, random)
			}
		})
	}
	return func() {
		stopped.Store(true)
		loops.Wait()
	}
}

// loneCells keep a key busy from one process, with limits that leave little time to spare.
func loneCells() (cells []cell) {
	for _, kind := range []serverKind{memory, polling, wrapped} {
		for _, callers := range [][]caller{
			{{hold: 100 * ms}},
			{{hold: 100 * ms, try: true}},
			{{hold: 100 * ms, wait: 20 * ms}},
			{{hold: 5 * ms, rest: 100 * ms, wait: 100 * ms}},
			{{hold: 800 * ms, timeout: time.Second}},
			{{hold: 3 * time.Second}},
			{{goroutines: 3, hold: 50 * ms, wait: 150 * ms}},
			{{goroutines: 3, hold: 300 * ms, wait: time.Second, noHeartbeat: true}},
			{{goroutines: 30, hold: 50 * ms, wait: 1800 * ms}},
			{{goroutines: 6, hold: 100 * ms, wait: 300 * ms, permits: 2}},
			{{goroutines: 4, hold: 200 * ms, try: true, permits: 4}},
			{{hold: 50 * ms}, {hold: 5 * ms, rest: 200 * ms, wait: 100 * ms}},
		} {
			cells = append(cells, cell{fmt.Sprintf("alone/%s/%v", kind.name, callers), func(t *testing.T) *process {
				p := start(t, kind.new())
				for _, c := range callers {
					defer c.loop(t.Context(), p)()
				}
				time.Sleep(2 * time.Minute)
				return p
			}})
		}
	}
	return cells
}

// arrivalCells start calls at random times in one process, as requests to a service do.
func arrivalCells() (cells []cell) {
	for _, c := range []caller{
		{hold: 5 * ms, try: true},
		{hold: 5 * ms, wait: 30 * ms},
		{hold: 20 * ms, wait: 100 * ms},
		{hold: 20 * ms, timeout: 300 * ms},
	} {
		for _, meanGap := range []time.Duration{40 * ms, 80 * ms} {
			cells = append(cells, cell{fmt.Sprintf("arrivals/polling/%v/every=%v", c, meanGap), func(t *testing.T) *process {
				p := start(t, polling.new())
				gaps := rand.New(rand.NewPCG(3, 0))
				var calls sync.WaitGroup
				for i := range uint64(3000) {
					time.Sleep(time.Duration(gaps.ExpFloat64() * float64(meanGap)))
					calls.Go(func() { c.call(t.Context(), p, rand.New(rand.NewPCG(4, i))) })
				}
				calls.Wait()
				return p
			}})
		}
	}
	return cells
}

// rivalCells count the calls of a process while another one keeps retaking the key.
func rivalCells() (cells []cell) {
	for _, kind := range []serverKind{memory, polling} {
		for _, busy := range []caller{
			{hold: 500 * ms},
			{hold: 500 * ms, try: true},
			{hold: 500 * ms, wait: 200 * ms},
			{hold: time.Second, rest: 50 * ms},
			{hold: 300 * ms, rest: 120 * ms},
			{hold: 2 * time.Second},
			{hold: 4 * time.Second, noHeartbeat: true},
			{hold: 30 * time.Second},
			{hold: 30 * time.Second, wait: 10 * time.Second},
			{goroutines: 3, hold: 500 * ms},
			{goroutines: 3, hold: 500 * ms, wait: 2 * time.Second},
			{goroutines: 2, hold: time.Second, try: true},
			{goroutines: 4, hold: time.Second, permits: 2},
		} {
			for _, rival := range []struct {
				caller
				calls int
			}{
				{caller{rest: 200 * ms, try: true}, 3000},
				{caller{rest: 7 * time.Second, wait: time.Second}, 200},
				{caller{rest: 7 * time.Second, wait: busy.hold + 10*time.Second}, 60},
			} {
				rival.permits = busy.permits
				cells = append(cells, cell{fmt.Sprintf("rival/%s/%v/%v", kind.name, busy, rival), func(t *testing.T) *process {
					server := kind.new()
					defer busy.loop(t.Context(), start(t, server))()
					p := start(t, server)
					rival.repeat(t.Context(), p, rival.calls)
					return p
				}})
			}
		}
	}
	return cells
}

// distantCells are like rivalCells, for a process that is too slow to use the other one's rests.
func distantCells() (cells []cell) {
	for _, busy := range []caller{
		{hold: 200 * ms},
		{hold: 10 * ms, rest: 5 * ms},
		{hold: 10 * ms, rest: 30 * ms},
	} {
		for _, wait := range []time.Duration{time.Second, 5 * time.Second} {
			rival := caller{rest: 7 * time.Second, wait: wait}
			cells = append(cells, cell{fmt.Sprintf("rival/distant/%v/%v", busy, rival), func(t *testing.T) *process {
				server := polling.new()
				defer busy.loop(t.Context(), start(t, server))()
				p := start(t, server.distant())
				rival.repeat(t.Context(), p, 200)
				return p
			}})
		}
	}
	return cells
}

// permitCells count the calls for a semaphore of which another process holds all permits, or all but one.
func permitCells() (cells []cell) {
	for _, kind := range []serverKind{memory, polling, wrapped} {
		for _, permits := range []int{1, 4, locker.MaxPermits} {
			for _, free := range []int{0, 1} {
				for _, c := range []caller{{try: true}, {try: true, timeout: 50 * ms}, {wait: 50 * ms}, {wait: 3 * time.Second}} {
					c.permits = permits
					cells = append(cells, cell{fmt.Sprintf("permits/%s/free=%d/%v", kind.name, free, c), func(t *testing.T) *process {
						server := kind.new()
						holder := start(t, server, locker.WithPermits(permits), locker.WithTTL(time.Hour))
						for range permits - free {
							if _, err := holder.client.Acquire(t.Context(), key); err != nil {
								t.Fatal(err)
							}
						}
						p := start(t, server)
						c.repeat(t.Context(), p, 100)
						return p
					}})
				}
			}
		}
	}
	return cells
}
