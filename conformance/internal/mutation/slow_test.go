//go:build unix

package mutation

import (
	"context"
	"errors"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance/internal/checks"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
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

func TestSlowResumeDoesNotHideAFreedLock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		// Make every renewal fail. Otherwise one could tell the holder of its loss before another
		// client tries the key, which is not a violation.
		allKeys := regexp.MustCompile(``)
		h := wrapped(t, "cas", func(l locker.Locker) locker.Locker { return failsToRenew{l, allKeys, locker.ErrUnavailable} })
		resume := h.Server.Resume
		h.Server.Resume = func(ctx context.Context) error {
			time.Sleep(2 * h.TTL / 5) // the lock is still valid
			return errors.Join(h.Server.Wipe(ctx), resume(ctx))
		}
		result, err := checks.RunOne(t.Context(), h, "server-pause")
		if err != nil || !result.Class.Safety() {
			t.Errorf("got %v, %v; want a safety violation", result, err)
		}
	})
}

// A server that is descheduled for a moment lets the other clients overtake one many times.
func TestBriefDelayIsNotStarvation(t *testing.T) {
	t.Setenv("CI", "true")
	faketime.Test(t, func(t *testing.T) {
		var delayed atomic.Bool
		h := wrapped(t, "mem", func(l locker.Locker) locker.Locker { return delaysOneWait{l, &delayed} })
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

func TestSlowReconnectIsNotALoss(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		h := wrapped(t, "mem", func(l locker.Locker) locker.Locker { return &reconnectsSlowly{Locker: l} })
		result, err := checks.RunOne(t.Context(), h, "lost-before-freed")
		if err != nil || result.Outcome != checks.Passed {
			t.Errorf("got %v, %v; want a pass", result, err)
		}
	})
}

// wrapped returns a harness with a TTL of one second, whose Lockers are in wrappers.
func wrapped(t *testing.T, harness string, wrap func(locker.Locker) locker.Locker) checks.Harness {
	t.Helper()
	h := harnesses[harness](t)
	h.TTL = time.Second
	open := h.Open
	h.Open = func(ctx context.Context, net *checks.Network) (locker.Locker, error) {
		l, err := open(ctx, net)
		return wrap(l), err
	}
	return h
}

// reconnectsSlowly needs more than a second for the first Acquire after a failed Extend.
type reconnectsSlowly struct {
	locker.Locker
	disconnected atomic.Bool
}

func (r *reconnectsSlowly) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	renewed, err := r.Locker.Extend(ctx, lease)
	if err != nil {
		r.disconnected.Store(true)
	}
	return renewed, err
}

func (r *reconnectsSlowly) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	start := time.Now()
	if r.disconnected.Swap(false) {
		time.Sleep(1100 * time.Millisecond)
	}
	lease, err := r.Locker.Acquire(ctx, req)
	lease.Start = start
	return lease, err
}

func TestSlowNetworkMayCostOnlyAFewLocks(t *testing.T) {
	for _, test := range []struct {
		keys string // whose renewals fail
		err  error
		want checks.Outcome
		seen string
	}{
		{keys: `/[0-3]/renewed$`, err: locker.ErrUnavailable, want: checks.Passed, seen: "4 of 10 locks expired"},
		{keys: `/[0-4]/renewed$`, err: locker.ErrUnavailable, want: checks.Failed, seen: "5 of 10 locks expired"},
		{keys: `/0/renewed$`, err: locker.ErrLost, want: checks.Failed, seen: "lost before its deadline"},
	} {
		faketime.Test(t, func(t *testing.T) {
			keys := regexp.MustCompile(test.keys)
			h := wrapped(t, "mem", func(l locker.Locker) locker.Locker { return failsToRenew{l, keys, test.err} })
			result, err := checks.RunOne(t.Context(), h, "conservative-deadline")
			if err != nil || result.Outcome != test.want || !strings.Contains(result.Seen, test.seen) {
				t.Errorf("got %v, %v; want %v with %q", result, err, test.want, test.seen)
			}
		})
	}
}

// failsToRenew cannot renew the keys that match.
type failsToRenew struct {
	locker.Locker
	keys *regexp.Regexp
	err  error
}

func (f failsToRenew) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	if f.keys.MatchString(lease.Key) {
		return lease, f.err
	}
	return f.Locker.Extend(ctx, lease)
}

// A backend on a leaderless cluster returns from Release when a majority has replied. No other
// backend has a reason to mention the key afterwards.
func TestOnlyALeaderlessClusterMayReleaseAMomentLater(t *testing.T) {
	servertest.Long(t)
	t.Setenv("CI", "true") // a slack of 500 ms
	noFault := func(context.Context) error { return nil }
	member := checks.Server{Pause: noFault, Resume: noFault, Kill: noFault, Start: noFault}
	leaderless := checks.Cluster{Members: []checks.Server{member, member, member}}
	const reported = "mentioned the key after its release"
	for _, test := range []struct {
		name    string
		cluster checks.Cluster
		delay   time.Duration
		want    checks.Outcome
		seen    string
	}{
		{name: "one server", delay: 5 * time.Millisecond, want: checks.Failed, seen: reported},
		{name: "within the slack", cluster: leaderless, delay: 450 * time.Millisecond, want: checks.Passed},
		{name: "after the slack", cluster: leaderless, delay: 550 * time.Millisecond, want: checks.Failed, seen: reported},
	} {
		faketime.Test(t, func(t *testing.T) {
			h := wrapped(t, "http", func(l locker.Locker) locker.Locker { return releasesAgain{l, test.delay} })
			h.Cluster = test.cluster
			result, err := checks.RunOne(t.Context(), h, "quiet-after-release")
			if err != nil || result.Outcome != test.want || !strings.Contains(result.Seen, test.seen) {
				t.Errorf("%s: got %v, %v; want %v with %q", test.name, result, err, test.want, test.seen)
			}
		})
	}
}

// releasesAgain repeats the release of the key that quiet-after-release watches, after a delay.
type releasesAgain struct {
	locker.Locker
	delay time.Duration
}

func (r releasesAgain) Release(ctx context.Context, lease locker.Lease) error {
	err := r.Locker.Release(ctx, lease)
	if strings.HasSuffix(lease.Key, "/quiet") {
		time.AfterFunc(r.delay, func() { _ = r.Locker.Release(context.WithoutCancel(ctx), lease) })
	}
	return err
}
