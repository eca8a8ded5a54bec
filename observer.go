package locker

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"time"
)

// An Observer receives a Client's events, for metrics and tracing. The context has the values of the
// call that acquired the lock, and may be canceled. An Observer is called from several goroutines.
// It must return quickly, and must not release locks or close the Client. If it blocks, renewals
// continue, but their events are dropped once about a thousand are outstanding.
//
// Every successful EventAcquire is followed by exactly one EventRelease or EventLoss, unless the
// Observer panics on it. The lock is then released, and the panic continues in the caller. A panic
// that no caller waits for, as in a renewal or a release in the background, is logged with its stack.
// Without [WithLogger], that goes to the default logger of package slog.
type Observer func(ctx context.Context, event Event)

// WithObserver sets the [Observer]. The lockerotel module provides one for OpenTelemetry.
func WithObserver(observer Observer) Option {
	return option(func(s *settings) error {
		if observer == nil {
			return errors.New("WithObserver(nil): omit the option to observe nothing")
		}
		s.observer = observer
		return nil
	})
}

// WithWaitEvents makes the [Observer] also receive EventWait when a call starts to wait for a key, and
// EventWaitEnd when it stops for any reason. Their difference is the number of callers that wait now.
// [Client.Attach] and [Client.DoAttached] send neither.
func WithWaitEvents() Option {
	return option(func(s *settings) error { s.waitEvents = true; return nil })
}

// Event describes something that has just happened to a lock. Fields may be added.
//
// Late rises while renewals wait for the processor, or for the replies to other renewals. If that lasts, the
// Client is overloaded.
type Event struct {
	Kind     EventKind
	Op       Operation     // the method that requested the lock
	Shared   bool          // see WithShared
	Backend  string        // Capabilities.Backend
	Key      string        // as the caller named it, without a slot suffix
	Token    uint64        // zero for a wait or a failed acquire
	Duration time.Duration // depends on Kind
	Late     time.Duration // how long an EventRenew had been due when it was sent; zero for a retry
	Reason   Reason        // set for EventLoss and EventCompensate
	Err      error         // nil on success; a *LostError for EventLoss
	// Work is the error of the function that ran under the lock, for EventRelease and
	// EventCompensate. It is not nil after a panic. EventLoss usually comes before the work returns.
	Work error
}

// Operation identifies a method of [Client] that acquires locks. Operations may be added.
type Operation uint8

// The operations. The wait of OpLead lasts as long as another process leads.
const (
	OpAcquire Operation = iota + 1
	OpDo
	OpDoAll
	OpLead
)

// String returns "acquire", "do", "doall" or "lead".
func (o Operation) String() string {
	names := [...]string{"", "acquire", "do", "doall", "lead"}
	if o > 0 && int(o) < len(names) {
		return names[o]
	}
	return fmt.Sprintf("Operation(%d)", uint8(o))
}

// EventKind identifies an [Event]. Kinds may be added.
type EventKind uint8

// The kinds of event, with the meaning of their Duration.
const (
	EventAcquire    EventKind = iota + 1 // the wait, including the local queue and retries
	EventRenew                           // the request
	EventLoss                            // how long the lock was held
	EventRelease                         // how long the lock was held
	EventCompensate                      // how long the compensation ran
	EventWait                            // zero; only with WithWaitEvents
	EventWaitEnd                         // zero; only with WithWaitEvents
)

// String returns "acquire", "renew", "loss", "release", "compensate", "wait" or "waitend".
func (k EventKind) String() string {
	names := [...]string{"", "acquire", "renew", "loss", "release", "compensate", "wait", "waitend"}
	if k > 0 && int(k) < len(names) {
		return names[k]
	}
	return fmt.Sprintf("EventKind(%d)", uint8(k))
}

// observe passes an event to the observer of s, if there is one.
func (c *Client) observe(ctx context.Context, s *settings, event Event) {
	if s.observer != nil {
		event.Backend, event.Shared = c.backend(), s.shared
		s.observer(ctx, event)
	}
}

// awaitObserved is await between the events of [WithWaitEvents].
func (c *Client) awaitObserved(ctx context.Context, op Operation, key string, s *settings) (*Lock, error) {
	if !s.waitEvents {
		return c.await(ctx, key, s)
	}
	c.observe(ctx, s, Event{Kind: EventWait, Op: op, Key: key})
	l, err := c.await(ctx, key, s)
	returned := false
	defer func() {
		if !returned && err == nil { // as in publish
			l.discard(ctx)
		}
	}()
	c.observe(ctx, s, Event{Kind: EventWaitEnd, Op: op, Key: key})
	returned = true
	return l, err
}

// observe reports an event, unless no caller has seen the lock.
func (l *Lock) observe(event Event) {
	if l.isPublished() {
		event.Op, event.Key, event.Token = l.op, l.key, l.Token()
		l.client.observe(l.ctx, l.settings, event)
	}
}

func (l *Lock) isPublished() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.published
}

// publish reports the acquire of a lock that is about to be returned, and enables its later events.
func (l *Lock) publish(op Operation, waited time.Duration) {
	returned := false
	defer func() {
		if !returned { // the observer panicked, so the caller will never get the lock
			l.discard(context.WithoutCancel(l.ctx))
		}
	}()
	l.client.observe(l.ctx, l.settings, Event{Kind: EventAcquire, Op: op, Key: l.key, Token: l.Token(), Duration: waited})
	returned = true
	l.mu.Lock()
	l.op = op
	l.published = true
	lost := l.end != nil
	l.mu.Unlock()
	if lost { // before it was published, so nothing has reported that yet
		l.reportLoss()
	}
}

// reportLoss reports a lost lock once. Release calls it too, so that the loss precedes compensation.
func (l *Lock) reportLoss() {
	l.lossReport.Do(func() { l.reportEnd(l.Err(), nil, time.Now()) })
}

// reportEnd reports a loss if err is one, and a release otherwise.
func (l *Lock) reportEnd(err, work error, at time.Time) {
	event := Event{Kind: EventRelease, Duration: at.Sub(l.acquired), Err: err, Work: work}
	if lost, ok := errors.AsType[*LostError](err); ok {
		event.Kind, event.Reason = EventLoss, lost.Reason
		attrs := []slog.Attr{slog.String("key", lost.Key), slog.Uint64("token", lost.Token), slog.String("reason", lost.Reason.String())}
		if cause := lost.cause(); cause != "" {
			attrs = append(attrs, slog.String("cause", cause))
		}
		l.settings.detailLogger.LogAttrs(l.ctx, slog.LevelWarn, "lock lost", attrs...)
	}
	l.observe(event)
}

// withoutCaller calls the observer through report, in a goroutine whose panic no caller could recover.
func (l *Lock) withoutCaller(report func()) {
	defer func() { l.logPanic(recover()) }()
	report()
}

// logPanic logs a panic, given the result of recover. It must run in the function that has recovered, while
// the stack still shows the cause.
func (l *Lock) logPanic(recovered any) {
	if recovered == nil {
		return
	}
	logger := l.settings.logger
	if !logger.Enabled(l.ctx, slog.LevelError) { // a panic must not vanish
		logger = slog.Default()
	}
	logger.ErrorContext(l.ctx, "panic in the background", "key", l.Key(), "panic", recovered, "stack", string(debug.Stack()))
}
