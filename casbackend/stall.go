package casbackend

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
)

// Time cannot tell a dead connection from a busy server. Replacing the first saves the locks, and
// replacing the second adds load. So when a request gets no reply, a Limiter sends one probe on a new
// connection, and gives up on the request only if the probe overtakes it.

const (
	// A request has stalled after twice the slowest recent reply, within these limits. The upper one
	// leaves time for a renewal at the default TTL.
	minPatience = pace.Silence
	maxPatience = 4 * time.Second
	// latencyMemory is how long a slow reply counts as recent. It spans several renewals.
	latencyMemory = 30 * time.Second
	// quickProbes is how many probes are sent before they slow down. A new connection can reach the
	// same faulty server again.
	quickProbes = 4
	// slowProbeTimeout is the timeout of the later probes, and so the time between those that fail.
	slowProbeTimeout = attemptTimeout / 2
	// minLead is how far a probe must be ahead. When a stall of the server ends, replies come in any order.
	minLead = 250 * time.Millisecond
)

var errOvertaken = backend.Unavailable(fmt.Errorf("%w: a connection to the store went silent", ErrTransient))

// SetProbe lets the Limiter recover from silent connections. Call it before the first [Send].
//
// If a request gets no reply for a second, or longer on a slow store, the Limiter calls probe, one
// call at a time. Probe abandons the client's connections, reads a record on a new one, and returns
// nil if the store replied. The Limiter then cancels the silent requests that their callers have
// given up, or can repeat. Those fail with [ErrTransient].
func (l *Limiter) SetProbe(probe func(context.Context) error) { l.stalls.probe = probe }

// stalls watches the requests in flight.
type stalls struct {
	probe func(context.Context) error // nil if nothing is watched
	gate  *backend.Gate

	mu        sync.Mutex
	flights   map[*flight]struct{} // have neither ended nor been overtaken
	probing   bool
	slowest   time.Duration // of the recent replies
	slowestAt time.Time
}

// flight is one request.
type flight struct {
	sent      time.Time
	timer     *time.Timer     // starts the probes; nil if nothing is watched
	overtaken context.Context // done once a probe has overtaken the request
	overtake  context.CancelFunc
}

func (s *stalls) begin() *flight {
	f := &flight{sent: time.Now()}
	f.overtaken, f.overtake = context.WithCancel(context.Background())
	if s.probe == nil {
		return f
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.flights[f] = struct{}{}
	f.timer = time.AfterFunc(s.patience(), s.startProbes)
	return f
}

// end records that a request has returned, by itself or because it was canceled.
func (s *stalls) end(f *flight, canceled bool) {
	if f.timer == nil {
		return
	}
	f.timer.Stop()
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.flights, f)
	took := time.Since(f.sent)
	isSlowest := took > s.slowest || time.Since(s.slowestAt) > latencyMemory
	if isSlowest && !canceled {
		s.slowest = took
		s.slowestAt = time.Now()
	}
}

// patience returns how long a request may take before it has stalled. The caller holds s.mu.
func (s *stalls) patience() time.Duration {
	if time.Since(s.slowestAt) > latencyMemory {
		return minPatience
	}
	patience := max(2*s.slowest, minPatience)
	return min(patience, maxPatience)
}

func (s *stalls) startProbes() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.probing {
		s.probing = s.gate.Go(s.runProbes)
	}
}

// runProbes probes for as long as a request is stalled.
func (s *stalls) runProbes(ctx context.Context) {
	for probes := 1; ctx.Err() == nil; probes++ {
		timeout, stalled := s.nextProbe()
		if !stalled {
			return
		}
		if probes > quickProbes {
			timeout = slowProbeTimeout
		}
		start := time.Now()
		if err := within(ctx, timeout, s.probe); err != nil {
			pace.Sleep(ctx, timeout-time.Since(start))
			continue
		}
		lead := max(time.Since(start), minLead)
		pace.Sleep(ctx, lead)
		s.overtakeSentBefore(start)
	}
}

// nextProbe returns the timeout of the next probe. If no request is stalled, it ends the probing.
func (s *stalls) nextProbe() (timeout time.Duration, stalled bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	patience := s.patience()
	for f := range s.flights {
		left := patience - time.Since(f.sent)
		if left <= 0 {
			return patience, true
		}
		f.timer.Reset(left) // it may have fired while the patience was shorter
	}
	s.probing = false
	return 0, false
}

func (s *stalls) overtakeSentBefore(probe time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for f := range s.flights {
		if f.sent.Before(probe) {
			f.overtake()
			delete(s.flights, f)
		}
	}
}

// replaceIfOvertaken cancels a request whose caller, with ctx, will repeat it. A renewal keeps running
// until just before its timeout: the locker.Client sends another beside it, and a slow write may succeed.
func (f *flight) replaceIfOvertaken(ctx context.Context, cancel context.CancelFunc) {
	repeatable, _ := ctx.Value(replaceableKey{}).(bool)
	deadline, hasDeadline := ctx.Deadline()
	isRenewal := ctx.Value(renewalKey{}) != nil
	switch {
	case !repeatable:
	case !isRenewal:
		context.AfterFunc(f.overtaken, cancel)
	case hasDeadline:
		context.AfterFunc(f.overtaken, func() { time.AfterFunc(time.Until(deadline)-minLead, cancel) })
	}
}

// canceled reports whether a request's context was canceled because f was overtaken.
func (f *flight) canceled(request context.Context) bool {
	return f.overtaken.Err() != nil && errors.Is(request.Err(), context.Canceled)
}
