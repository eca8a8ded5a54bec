package locker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"os"
	"strings"
	"time"
	"unicode/utf8"
)

// An Option configures how locks are acquired and held. Options passed to [New] or [Open] are the
// Client's defaults, and options passed to a call override them. Of [WithWait] and [WithNoWait], the last
// one counts, and likewise of [WithHeartbeat] and [WithoutHeartbeat].
//
// The function that receives an invalid option returns an error. So it does for a margin, heartbeat or
// warning that does not fit in the TTL, and for a minimum hold above the maximum hold.
type Option interface {
	DoOption
	option() // distinguishes an Option from a DoOption
}

// A DoOption configures [Client.Do], [Client.DoAll], [Client.DoAttached] or [Client.Lead].
// Every [Option] is a DoOption. The others cannot be a Client's defaults. To pass options to these
// methods in a slice, make it a []DoOption.
type DoOption interface {
	apply(*settings) error
}

// NoLimit is the longest duration. Pass it to [WithWait] or [WithMaxHold] to lift a Client's default.
const NoLimit time.Duration = math.MaxInt64

// settings is the result of applying options. Calls share one, so code that needs a variant copies it.
type settings struct {
	ttl            time.Duration
	heartbeat      time.Duration // 0: a third of the granted TTL
	noHeartbeat    bool
	wait           time.Duration // 0: until ctx is done
	noWait         bool
	holder         string
	minHold        time.Duration
	maxHold        time.Duration // 0: no limit
	warnBefore     time.Duration
	warn           func(*Lock)
	releaseTimeout time.Duration
	stallTimeout   time.Duration // replaces releaseTimeout while the server is silent, if it is longer
	awaitsRelease  bool          // set by WithReleaseTimeout: Do waits for its release even if ctx is done
	keepTicket     time.Duration // 0: DoAttached releases the lock after a failure too
	margin         time.Duration // 0: only the allowance for clock drift
	connectWait    time.Duration
	permits        int
	shared         bool
	postponesHold  bool         // set by DoAll; see holdTime.postponed
	campaigns      bool         // set by Lead, which retries every outage
	logger         *slog.Logger // for what no caller is told
	detailLogger   *slog.Logger // for what a caller is told too, or what has cost nothing yet
	observer       Observer
	waitEvents     bool
	compensate     func(context.Context, *LostError) error
}

const (
	// defaultTTL lets a lock survive a stall of several seconds, and still frees a dead holder's lock soon.
	defaultTTL = 15 * time.Second
	// defaultReleaseTimeout allows a few retries. After that, the lock's expiry is not far off.
	defaultReleaseTimeout = 5 * time.Second
	// compensationTimeout bounds a function that the caller's context cannot cancel.
	compensationTimeout = time.Minute
	// minHeartbeat catches a duration without a unit, such as WithHeartbeat(5).
	minHeartbeat = time.Millisecond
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
		stallTimeout:   defaultStallTimeout,
		logger:         slog.Default(),
		detailLogger:   slog.New(slog.DiscardHandler),
	}
}

// with returns s with opts applied in order, and does not modify s. It validates the combination
// last, so that the order of different options does not matter.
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
	if err := changed.checkCombination(); err != nil {
		return nil, err
	}
	return &changed, nil
}

// checkCombination returns an error if options that are valid alone contradict each other.
func (s *settings) checkCombination() error {
	validFor := s.ttl - max(margin(s.ttl), s.margin) // from a renewal to the deadline that it sets
	renewed := !s.noHeartbeat
	customHeartbeat := renewed && s.heartbeat > 0
	switch {
	case s.margin > s.ttl-MinTTL:
		return fmt.Errorf("a margin of %v leaves no time to work in a TTL of %v: use a longer TTL", s.margin, s.ttl)
	case renewed && s.heartbeat >= validFor:
		return fmt.Errorf("a heartbeat every %v is too slow for a TTL of %v: use a third of the TTL", s.heartbeat, s.ttl)
	case customHeartbeat && s.heartbeat < minHeartbeat:
		return fmt.Errorf("a heartbeat every %v is too frequent: the minimum is %v", s.heartbeat, minHeartbeat)
	case s.warn != nil && s.warnBefore >= validFor:
		return fmt.Errorf("a warning %v before the deadline would fire at once with a TTL of %v: use a shorter duration", s.warnBefore, s.ttl)
	case s.maxHold > 0 && s.minHold > s.maxHold:
		return fmt.Errorf("a minimum hold of %v is longer than the maximum hold of %v", s.minHold, s.maxHold)
	case s.shared && s.permits > 1:
		return errors.New("WithShared cannot be combined with WithPermits: the number of readers is unlimited")
	case s.shared && s.minHold > 0:
		return errors.New("WithShared cannot be combined with WithMinHold: a reader does not stop another from repeating its work")
	}
	return nil
}

// option implements Option.
type option func(*settings) error

func (o option) apply(s *settings) error {
	if o == nil {
		return errors.New("an option is nil")
	}
	return o(s)
}
func (option) option() {}

// doOption implements DoOption but not Option, so Acquire and New do not accept it.
type doOption func(*settings) error

func (o doOption) apply(s *settings) error {
	if o == nil {
		return errors.New("an option is nil")
	}
	return o(s)
}

// positive returns an option that calls set, or fails unless d is greater than zero.
func positive(name string, d time.Duration, set func(*settings)) Option {
	return option(func(s *settings) error {
		if d <= 0 {
			return fmt.Errorf("%s(%v): the duration must be greater than zero", name, d)
		}
		set(s)
		return nil
	})
}

// nonNegative is like positive, but also accepts zero.
func nonNegative(name string, d time.Duration, set func(*settings)) Option {
	return option(func(s *settings) error {
		if d < 0 {
			return fmt.Errorf("%s(%v): the duration must not be negative", name, d)
		}
		set(s)
		return nil
	})
}

// WithTTL sets how long the server keeps a lock that is not renewed, from [MinTTL] to [MaxTTL]. The
// default is 15 seconds. Locks are renewed automatically, so the TTL does not limit the work. It
// determines how long other clients wait after a holder dies.
func WithTTL(ttl time.Duration) Option {
	return option(func(s *settings) error {
		if ttl < MinTTL || ttl > MaxTTL {
			return fmt.Errorf("WithTTL(%v): the TTL must be between %v and %v", ttl, MinTTL, MaxTTL)
		}
		s.ttl = ttl
		return nil
	})
}

// WithHeartbeat sets the interval between renewals. The default is a third of the TTL, after
// subtracting any margin set by [WithMargin]. A Client with many locks renews each slightly earlier,
// at random, to spread the requests.
func WithHeartbeat(every time.Duration) Option {
	return positive("WithHeartbeat", every, func(s *settings) {
		s.heartbeat = every
		s.noHeartbeat = false
	})
}

// WithoutHeartbeat disables automatic renewal. The lock expires after its TTL unless [Lock.Extend]
// is called. The Client may not notice that such a lock was revoked, so its other calls for the key
// ask the server.
func WithoutHeartbeat() Option {
	return option(func(s *settings) error { s.noHeartbeat = true; return nil })
}

// WithWait limits how long a call waits for a lock. It does not limit the work. During the wait,
// errors that match [ErrUnavailable] are retried with backoff; other errors end the call at once.
// Without WithWait, a call waits until its context is done or the backend returns an error.
//
// If the context has a deadline, choose a wait that leaves the work its time. Otherwise the callers of a
// busy key each get it just before their deadline, and few of them finish.
//
// The duration must be greater than zero. With [NoLimit], the call waits and retries until its
// context is done. To try once, use [WithNoWait]. A Client's default WithWait also limits how long such a
// try waits for the server's reply. To lift that limit, pass WithWait(NoLimit) before WithNoWait.
func WithWait(d time.Duration) Option {
	return option(func(s *settings) error {
		if d <= 0 {
			return fmt.Errorf("WithWait(%v): the duration must be greater than zero; to try once, use WithNoWait", d)
		}
		s.wait = d
		s.noWait = false
		return nil
	})
}

// WithNoWait makes a call try once, and fail with [ErrHeld] if the key has another holder or a
// waiter. The call may overtake a goroutine of the same Client that has just reached the front of
// the queue. It still waits while a Redis server recovers from a restart or a failover.
func WithNoWait() Option {
	return option(func(s *settings) error { s.noWait = true; return nil })
}

// WithShared takes a lock as a reader. Any number of readers can hold a key together. They exclude
// the writer, which is an ordinary lock on the same key, and a waiting writer stops new readers.
// Each reader is renewed, lost and released on its own.
//
// A writer's token exceeds those of all earlier readers, but readers' tokens are in no particular
// order. A reader must not present its token to a guard: use Get, not Read or Set.
//
// A reader cannot become a writer or the reverse, and cannot take its key again: a writer that
// arrived in between would block it forever. WithShared cannot be combined with [WithPermits],
// [WithMinHold], [Client.Lead], a ticket or a job. If it is a Client's default, the Client takes no
// exclusive locks. Without Capabilities.Shared, the error matches [errors.ErrUnsupported].
func WithShared() Option {
	return option(func(s *settings) error { s.shared = true; return nil })
}

// WithConnectWait makes [Open] retry for up to d while the server is unavailable, as it is when it is
// still starting. Bad credentials and bad URLs fail at once. Other calls ignore this option.
func WithConnectWait(d time.Duration) Option {
	return positive("WithConnectWait", d, func(s *settings) { s.connectWait = d })
}

// WithHolder sets the label that identifies the holder in a [HeldError] and in [Client.Inspect].
// It has at most [MaxHolderLength] bytes. The default is the host name and process ID.
func WithHolder(label string) Option {
	label = strings.Clone(label)
	return option(func(s *settings) error {
		if len(label) > MaxHolderLength || !utf8.ValidString(label) {
			return fmt.Errorf("WithHolder: the label must be UTF-8 of at most %d bytes", MaxHolderLength)
		}
		s.holder = label
		return nil
	})
}

// WithMargin ends a lock, and cancels its context, d before the server can expire it. Choose the time
// that the work needs to stop. The default and minimum is 1% of the TTL plus 2 ms, which
// zero restores.
//
// Renewals must succeed within the TTL minus d, so the default heartbeat is a third of that.
// The margin does not help if the lock is revoked before it expires.
func WithMargin(d time.Duration) Option {
	return nonNegative("WithMargin", d, func(s *settings) { s.margin = d })
}

// WithMaxHold stops renewing a lock d after it was granted, so that stuck work cannot hold it
// forever. The lock is then lost with [ReasonMaxHold], and the server frees it when its last lease
// expires. In [Client.DoAll], d counts from the start of the work. The duration must be greater than
// zero; [NoLimit] lifts a Client's default.
func WithMaxHold(d time.Duration) Option {
	return positive("WithMaxHold", d, func(s *settings) {
		s.maxHold = d
		if d == NoLimit {
			s.maxHold = 0
		}
	})
}

// WithWarning calls warn in its own goroutine when renewals are failing and the lock's deadline is
// no more than before away. It does not call warn again until a renewal has succeeded. With
// [WithoutHeartbeat], it calls warn whenever the deadline comes that close. Use it to let the work save
// its progress.
func WithWarning(before time.Duration, warn func(*Lock)) Option {
	return option(func(s *settings) error {
		if before <= 0 || warn == nil {
			return fmt.Errorf("WithWarning(%v): the duration must be greater than zero and the function must not be nil", before)
		}
		s.warnBefore, s.warn = before, warn
		return nil
	})
}

// WithReleaseTimeout limits the time for a release, including its retries, and for each background
// cleanup. The default is 5 seconds. Without this option, a release also waits for a server that is
// slow or silent: until the lock's deadline, and for 15 seconds at most. The withdrawal of a failed
// acquire then has those 15 seconds too, unless the Client closes.
//
// With this option, [Client.Do] waits for its release even after its context is done.
func WithReleaseTimeout(d time.Duration) Option {
	return positive("WithReleaseTimeout", d, func(s *settings) {
		s.releaseTimeout = d
		s.stallTimeout = d
		s.awaitsRelease = true
	})
}

// WithLogger sets the logger for lost locks, failed renewals and cleanups, releases with an unknown
// outcome, and the backend's warnings. At the Debug level, [New] also reports a wrapper that turns off
// batched renewal. A warning that an outage repeats is logged at most twice a minute.
//
// Without it, [slog.Default] gets only the warnings of which no caller is told. A healthy process has none.
// To log nothing, use [slog.DiscardHandler].
//
// A renewal that gets no reply has no line of its own. If the lock expires, its line says so.
func WithLogger(l *slog.Logger) Option {
	return option(func(s *settings) error {
		if l == nil {
			return errors.New("WithLogger(nil): use slog.DiscardHandler to log nothing")
		}
		s.logger = l
		s.detailLogger = l
		return nil
	})
}

// WithCompensation sets a function that undoes the work if the lock was lost. [Client.Do] calls it
// once after the work returns, even if the work succeeded.
//
// The function runs without the lock, and another holder may already be working. It should undo
// only what was done under lost.Key and lost.Token or, after [Client.DoAll], under
// [CompensationTokens]. A token alone is not enough, because different keys can have equal tokens.
// It must not remove what a commit may have published, even one that returned an error.
// It must not undo writes from which the next holder may have resumed. It does not run if the process
// dies, and a guard may reject its token. Package job covers these cases: it recovers under the next
// holder's lock.
//
// Its context has the values of Do's context, is not canceled with it, and times out after one
// minute.
func WithCompensation(undo func(ctx context.Context, lost *LostError) error) DoOption {
	return doOption(func(s *settings) error {
		if undo == nil {
			return errors.New("WithCompensation(nil): omit the option to run nothing")
		}
		s.compensate = undo
		return nil
	})
}
