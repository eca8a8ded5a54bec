package checks

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// lingering is a correct backend with batches, whose server keeps each lease beyond its TTL.
type lingering struct {
	ttl     time.Duration // of the harness
	expiry  time.Duration // as declared
	lingers time.Duration // in fact
	longest time.Duration // the longest TTL that it accepts
}

func (l lingering) harness(t *testing.T) Harness {
	t.Helper()
	h := faultyLocker{server: always(l.linger), promises: func(caps *locker.Capabilities) { caps.Expiry = l.expiry }}.harness(t)
	open := h.Open
	h.TTL, h.Frugal = l.ttl, true
	h.Open = func(ctx context.Context, net *Network) (locker.Locker, error) {
		inner, err := open(ctx, net)
		return &batcher{Locker: inner, bug: correctBatches}, err
	}
	return h
}

func (l lingering) linger(f *faulty) {
	tooLong := &locker.Error{Op: "acquire", Backend: "lingering", Err: errors.New("the TTL is too long")}
	f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
		if req.TTL > l.longest {
			return locker.Lease{}, tooLong
		}
		if req.Validate() == nil {
			req.TTL += l.lingers
		}
		lease, err := f.Locker.Acquire(ctx, req)
		lease.TTL -= l.lingers
		return lease, err
	}
	f.extend = func(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
		if lease.TTL > l.longest {
			return lease, tooLong
		}
		lease.TTL += l.lingers
		lease, err := f.Locker.Extend(ctx, lease)
		lease.TTL -= l.lingers
		return lease, err
	}
}

func TestLongLeasesFailNoCheck(t *testing.T) {
	servertest.Long(t)
	t.Setenv("CI", "") // the limits are shortest then
	const second = time.Second
	for _, l := range []lingering{
		{ttl: 2 * second, expiry: 30 * second, longest: time.Hour},
		{ttl: 2 * second, expiry: 60 * second, lingers: 60 * second, longest: time.Hour},
		{ttl: 30 * second, longest: time.Hour},
		{ttl: 30 * second, expiry: 60 * second, longest: time.Hour},
		{ttl: 10 * second, expiry: 30 * second, longest: time.Minute},
	} {
		for _, c := range allChecks() {
			if c.name == "suspend" { // it needs the real clock
				continue
			}
			t.Run(fmt.Sprintf("%v+%v/%s", l.ttl, l.expiry, c.name), func(t *testing.T) {
				onFakeClock(t, func(t *testing.T) {
					result, err := RunOne(t.Context(), l.harness(t), c.name)
					if err != nil || result.Outcome == Failed {
						t.Error(result, err)
					}
					if l.longest == time.Hour && strings.Contains(result.Seen, "longest TTL") {
						t.Error(result)
					}
				})
			})
		}
	}
}

func TestShortLeasesExcuseNoStuckKey(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		l := lingering{ttl: 2 * time.Second, expiry: time.Minute, longest: time.Minute}
		for lingers, want := range map[time.Duration]Outcome{0: Skipped, 70 * time.Second: Failed} {
			l.lingers = lingers
			result := newTestSuite(t, l.harness(t)).run(t.Context(), check{run: func(t *trial) {
				holder, _ := t.open()
				long, short := t.acquire(holder, "long", ttl(t.long)), t.acquire(holder, "short")
				t.pass(t.freed())
				t.expires(holder, short)
				t.mustBeHeld(holder, long.Key)
			}})
			saw(t, result, want)
		}
	})
}

func TestUndeclaredMinTTLIsNamed(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		h := faultyLocker{server: always(func(f *faulty) {
			f.acquire = func(ctx context.Context, req locker.Request) (locker.Lease, error) {
				if req.TTL < 100*time.Millisecond {
					return locker.Lease{}, errors.New("400 Bad Request")
				}
				return f.Locker.Acquire(ctx, req)
			}
		})}.harness(t)
		result := runNamed(t, h, "ttl-per-call")
		saw(t, result, Failed, "a TTL of 10ms", "Capabilities.MinTTL")
		if summary := Summarize([]Result{result}); strings.Contains(summary, "Harness.TTL") {
			t.Errorf("the summary blames the harness: %s", summary)
		}
	})
}

func TestHungCallIsNamedBeforeTheStacks(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		result := newTestSuite(t, memory()).run(t.Context(), check{run: func(t *trial) {
			l, net := t.open()
			lease := t.acquire(l, "k")
			net.Cut()
			t.extend(l, lease)
		}})
		before, _, hasStacks := strings.Cut(result.Seen, " @ 0x")
		if !hasStacks || !strings.Contains(before, `Extend of "k" has not returned`) || !strings.Contains(before, "extending the held key") {
			t.Errorf("want the call and its line before the stacks, got %v", result)
		}
	})
}
