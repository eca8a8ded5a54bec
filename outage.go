package locker

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/locker/locker/internal/pace"
)

// outageBackoff spaces the attempts during an outage. It starts low because most outages are brief,
// and stops at a second so that a recovery is soon noticed.
var outageBackoff = pace.Backoff{Min: 50 * time.Millisecond, Max: time.Second}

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
	return pace.Sleep(ctx, pace.Jitter(outageBackoff.Delay(failures)))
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
	recent := o.err != nil && time.Since(o.at) < 2*outageBackoff.Max+pace.Silence
	if !recent || errors.Is(err, ErrHeld) || errors.Is(err, ErrUnavailable) {
		return err
	}
	return fmt.Errorf("%w: %w", err, o.err)
}
