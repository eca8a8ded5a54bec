package locker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// The range of the backoff between attempts during an outage, before jitter.
const (
	minRetryDelay = 50 * time.Millisecond
	maxRetryDelay = time.Second
)

// WithConnectWait makes [Open] retry for up to d while the server is unavailable, as it is when it is
// still starting. Bad credentials and bad URLs fail at once. Other calls ignore this option.
func WithConnectWait(d time.Duration) Option {
	return positive("WithConnectWait", d, func(s *settings) { s.connectWait = d })
}

// connect opens a backend, and retries as WithConnectWait allows.
func connect(ctx context.Context, rawURL string, s *settings) (Locker, error) {
	cfg := Config{Logger: s.logger}
	if s.connectWait == 0 {
		return OpenLocker(ctx, rawURL, cfg)
	}
	ctx, cancel := context.WithTimeout(ctx, s.connectWait)
	defer cancel()
	var last error
	for failures := 0; ; failures++ {
		l, err := OpenLocker(ctx, rawURL, cfg)
		switch {
		case err == nil, ctx.Err() == nil && !errors.Is(err, ErrUnavailable) && !errors.Is(err, context.DeadlineExceeded):
			return l, err
		case ctx.Err() == nil, last == nil: // an interrupted attempt says less than the one before
			last = err
		}
		if !pause(ctx, failures) {
			return nil, fmt.Errorf("%w: %w", ctx.Err(), unavailable(last))
		}
	}
}

// pause waits before a retry. It returns false if ctx is done first.
func pause(ctx context.Context, failures int) bool {
	return sleep(ctx, backoff(minRetryDelay, maxRetryDelay, failures))
}

// backoff returns a delay that doubles with each failure from least to most, with 50% jitter so
// that clients do not retry in step.
func backoff(least, most time.Duration, failures int) time.Duration {
	d := min(least<<min(failures, 8), most)
	return d/2 + rand.N(d+1)
}

// sleep waits for d. It returns false if ctx is done first.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// markOutage makes a network error match ErrUnavailable, for backends that do not do so themselves.
func markOutage(err error) error {
	op, isNet := errors.AsType[*net.OpError](err)
	switch {
	case errors.Is(err, ErrUnavailable):
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded) && errors.Is(err, ErrHeld):
		return err // the caller's context interrupted the request
	case isNet && (op.Op == "dial" || op.Op == "read" || op.Op == "write"): // not a TLS alert
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
	default:
		return err
	}
	return unavailable(err)
}

// unavailable makes err match ErrUnavailable and not ErrHeld.
func unavailable(err error) error {
	if outer, ok := err.(*Error); ok { //nolint:errorlint // keeps *Error outermost
		return &Error{Op: outer.Op, Key: outer.Key, Backend: outer.Backend, Err: unavailable(outer.Err)}
	}
	switch {
	case errors.Is(err, ErrHeld):
		return fmt.Errorf("%w: %v", ErrUnavailable, err) //nolint:errorlint // hides ErrHeld
	case errors.Is(err, ErrUnavailable):
		return err
	}
	return fmt.Errorf("%w: %w", ErrUnavailable, err)
}

// lastOutage remembers a Client's most recent outage. It explains a wait that times out with no
// result of its own, because it was in the local queue or had only just sent its request.
type lastOutage struct {
	mu  sync.Mutex
	err error
	at  time.Time
}

// record notes the result of a request.
func (o *lastOutage) record(err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	switch {
	case err == nil, errors.Is(err, ErrHeld):
		o.err = nil
	case errors.Is(err, ErrUnavailable):
		if outer, ok := errors.AsType[*Error](err); ok {
			err = unavailable(outer.Err) // without its key
		}
		o.err, o.at = err, time.Now()
	}
}

// explain adds a recent outage to an error that names no cause.
func (o *lastOutage) explain(err error) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	recent := o.err != nil && time.Since(o.at) < 2*maxRetryDelay+hangs
	if !recent || errors.Is(err, ErrHeld) || errors.Is(err, ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: %w", err, o.err)
}
