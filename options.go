package locker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"
	"unicode/utf8"
)

// Option sets how locks are taken and kept. Given to [New] or [Open] it is the default for all calls of the Client,
// given to a call it holds for that call. A bad value is refused where it is given.
type Option interface {
	DoOption
	option() // keeps a DoOption from being one
}

// DoOption is an option of [Client.Do]; every Option is one too.
type DoOption interface {
	apply(*settings) error
}

type settings struct {
	ttl            time.Duration
	heartbeat      time.Duration // 0: a third of the granted TTL
	noHeartbeat    bool
	wait           time.Duration // 0: as long as ctx
	noWait         bool
	holder         string
	minHold        time.Duration
	maxHold        time.Duration // 0: for ever
	warnBefore     time.Duration
	warn           func(*Lock)
	releaseTimeout time.Duration
	margin         time.Duration // 0: only the allowance for clock drift
	connectWait    time.Duration
	permits        int
	logger         *slog.Logger
	observer       Observer
	compensate     func(context.Context, *LostError) error
}

// The defaults, and the bounds that are not options.
const (
	defaultTTL            = 15 * time.Second
	defaultReleaseTimeout = 5 * time.Second
	compensationTimeout   = time.Minute
)

func defaultSettings() settings {
	host, err := os.Hostname()
	if err != nil {
		host = "unknown host"
	}
	return settings{
		ttl:            defaultTTL,
		holder:         fmt.Sprintf("%s pid %d", host, os.Getpid()),
		releaseTimeout: defaultReleaseTimeout,
		logger:         slog.New(slog.DiscardHandler),
	}
}

// with returns the settings changed by opts, a later one over an earlier of its kind. They are checked together, so that those
// of different kinds may come in any order.
func with[O DoOption](s *settings, opts []O) (*settings, error) {
	if len(opts) == 0 {
		return s, nil
	}
	changed := *s
	for i, o := range opts {
		if any(o) == nil {
			return nil, fmt.Errorf("option %d is nil", i+1)
		}
		if err := o.apply(&changed); err != nil {
			return nil, err
		}
	}
	valid := changed.ttl - max(margin(changed.ttl), changed.margin)
	switch s := &changed; {
	case s.margin > s.ttl-MinTTL:
		return nil, fmt.Errorf("a margin of %v leaves no time to work in a TTL of %v: use a longer TTL", s.margin, s.ttl)
	case !s.noHeartbeat && s.heartbeat >= valid:
		return nil, fmt.Errorf("a heartbeat every %v does not keep a TTL of %v alive: make it a third of the TTL", s.heartbeat, s.ttl)
	case !s.noHeartbeat && s.heartbeat > 0 && s.heartbeat < time.Millisecond:
		return nil, fmt.Errorf("a heartbeat every %v would keep the server busy with nothing else: make it a third of the TTL", s.heartbeat)
	case s.warn != nil && s.warnBefore >= valid:
		return nil, fmt.Errorf("a warning %v before the end of a TTL of %v would come at once: make it shorter than the TTL", s.warnBefore, s.ttl)
	case s.maxHold > 0 && s.minHold > s.maxHold:
		return nil, fmt.Errorf("a minimum hold of %v is longer than the maximum hold of %v", s.minHold, s.maxHold)
	}
	return &changed, nil
}

type option func(*settings) error

func (o option) apply(s *settings) error {
	if o == nil {
		return errors.New("an option is nil")
	}
	return o(s)
}
func (option) option() {}

type doOption func(*settings) error

func (o doOption) apply(s *settings) error {
	if o == nil {
		return errors.New("an option is nil")
	}
	return o(s)
}

func positive(name string, d time.Duration, set func(*settings)) Option {
	return option(func(s *settings) error {
		if d <= 0 {
			return fmt.Errorf("%s(%v): the duration must be greater than zero", name, d)
		}
		set(s)
		return nil
	})
}

// WithTTL sets how long the server keeps a lock whose holder is silent; the default is 15 s. A heartbeat extends it,
// so the TTL is not how long the work may take but how long others wait for a dead holder. From [MinTTL] to [MaxTTL].
func WithTTL(ttl time.Duration) Option {
	return option(func(s *settings) error {
		if ttl < MinTTL || ttl > MaxTTL {
			return fmt.Errorf("WithTTL(%v): a TTL is between %v and %v", ttl, MinTTL, MaxTTL)
		}
		s.ttl = ttl
		return nil
	})
}

// WithHeartbeat sets how often a held lock is extended; the default is a third of the TTL, or of what
// [WithMargin] leaves of it.
func WithHeartbeat(every time.Duration) Option {
	return positive("WithHeartbeat", every, func(s *settings) { s.heartbeat, s.noHeartbeat = every, false })
}

// WithoutHeartbeat leaves the lock to end after its TTL unless [Lock.Extend] is called.
func WithoutHeartbeat() Option {
	return option(func(s *settings) error { s.noHeartbeat = true; return nil })
}

// WithWait limits how long a call waits for a lock. It does not limit the work. During the wait,
// errors that match [ErrUnavailable] are retried with backoff; other errors end the call at once.
// Without WithWait, a call waits until its context is done or the backend returns an error.
func WithWait(d time.Duration) Option {
	return positive("WithWait", d, func(s *settings) { s.wait, s.noWait = d, false })
}

// WithNoWait asks once, and answers [ErrHeld] if somebody else holds the lock or waits for it. It may get the lock before a goroutine of the same
// Client whose turn has just come.
func WithNoWait() Option {
	return option(func(s *settings) error { s.noWait = true; return nil })
}

// WithHolder sets the label by which people see who holds a lock; the default names host and process.
func WithHolder(label string) Option {
	return option(func(s *settings) error {
		if len(label) > MaxHolderLength || !utf8.ValidString(label) {
			return fmt.Errorf("WithHolder: the label must be UTF-8 of at most %d bytes", MaxHolderLength)
		}
		s.holder = label
		return nil
	})
}

// WithMargin ends a lock, and cancels its context, d before the server can expire it. Choose the time
// that the work needs to stop. The default and minimum is 1% of the TTL plus 2 ms.
//
// Renewals must succeed within the TTL minus d, so the default heartbeat is a third of that.
// The margin does not help if the lock is revoked before it expires.
func WithMargin(d time.Duration) Option {
	return positive("WithMargin", d, func(s *settings) { s.margin = d })
}

// WithMaxHold stops renewing a lock d after its grant, so that work that is stuck does not hold it for ever: the lock is
// lost then with ReasonMaxHold, and the server frees it when the last renewal has run out.
func WithMaxHold(d time.Duration) Option {
	return positive("WithMaxHold", d, func(s *settings) { s.maxHold = d })
}

// WithWarning calls warn, on a goroutine of its own, when renewals keep failing and the lock will be lost within this time.
// It is called once per lapse: again only after a renewal has succeeded in between. Without a heartbeat it is called
// as soon as no more than this time is left.
func WithWarning(before time.Duration, warn func(*Lock)) Option {
	return option(func(s *settings) error {
		if before <= 0 || warn == nil {
			return fmt.Errorf("WithWarning(%v): it takes a duration greater than zero and a function", before)
		}
		s.warnBefore, s.warn = before, warn
		return nil
	})
}

// WithReleaseTimeout bounds a release with all its tries, and each clean-up in the background; the default is 5 s.
func WithReleaseTimeout(d time.Duration) Option {
	return positive("WithReleaseTimeout", d, func(s *settings) { s.releaseTimeout = d })
}

// WithLogger sets the logger for lost locks, failed renewals and clean-ups, releases with an unknown
// outcome, and the backend's warnings. By default nothing is logged.
func WithLogger(l *slog.Logger) Option {
	return option(func(s *settings) error {
		if l == nil {
			return errors.New("WithLogger(nil): leave the option out to log nothing")
		}
		s.logger = l
		return nil
	})
}

// WithCompensation sets what [Client.Do] runs, once, after the work has returned and if the lock was lost, also if the work has
// succeeded: the program's own undo. It does not hold the lock: others may be working on the same thing, so it undoes only what was done
// under the token of lost. If the process dies it does not run; the program's own records tell then what to undo. Its ctx has the values
// of Do's, is alive whatever ended the work, and ends after a minute.
func WithCompensation(undo func(ctx context.Context, lost *LostError) error) DoOption {
	return doOption(func(s *settings) error {
		if undo == nil {
			return errors.New("WithCompensation(nil): leave the option out to run nothing")
		}
		s.compensate = undo
		return nil
	})
}
