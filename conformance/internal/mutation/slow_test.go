//go:build unix

package mutation

import (
	"context"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/internal/faketime"
)

// A harness that is slow to resume its server makes the short pause a long one, which no lock survives.
func TestSlowResumeIsNotTheBackendsFault(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := harnesses["cas"](t)
		h.TTL = time.Second
		resume := h.Server.Resume
		h.Server.Resume = func(ctx context.Context) error {
			time.Sleep(h.TTL)
			return resume(ctx)
		}
		result, err := checks.RunOne(t.Context(), h, "server-pause")
		if err != nil || result.Outcome != checks.Skipped || !strings.Contains(result.Seen, "the short pause took") {
			t.Errorf("got %v, %v; want a skip that blames the pause", result, err)
		}
	})
}

// A server that is descheduled for a moment lets the other clients overtake one many times.
func TestBriefDelayIsNotStarvation(t *testing.T) {
	t.Setenv("CI", "true")
	faketime.Test(t, func(t *testing.T) {
		h := harnesses["mem"](t)
		h.TTL = time.Second
		open := h.Open
		var delayed atomic.Bool
		h.Open = func(ctx context.Context, net *checks.Network) (locker.Locker, error) {
			l, err := open(ctx, net)
			return delaysOneWait{l, &delayed}, err
		}
		result, err := checks.RunOne(t.Context(), h, "fair")
		if err != nil || result.Outcome != checks.Skipped || !strings.Contains(result.Seen, "overtaken") {
			t.Errorf("got %v, %v; want a skip that reports the overtaking", result, err)
		}
	})
}

// delaysOneWait promises no order, and delays the first wait of any Locker by less than the suite's slack.
type delaysOneWait struct {
	locker.Locker
	delayed *atomic.Bool
}

func (d delaysOneWait) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	if !req.NoWait && !d.delayed.Swap(true) {
		time.Sleep(400 * time.Millisecond)
	}
	return d.Locker.Acquire(ctx, req)
}

func (d delaysOneWait) Capabilities() locker.Capabilities {
	caps := d.Locker.Capabilities()
	caps.Fair = false
	return caps
}
