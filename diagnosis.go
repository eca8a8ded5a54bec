package locker

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"
	"weak"

	"github.com/locker/locker/internal/clock"
	"github.com/locker/locker/internal/hint"
)

const (
	// negligibleDivisor divides the TTL into a wait that is too short to explain an expiry.
	negligibleDivisor = 15
	// harmlessDivisor divides the TTL into a stall that is too short for that. It is shorter than such a
	// wait, because a busy process delays each renewal several times.
	harmlessDivisor = 30
)

// evidence is what has happened to a Lock's renewals since the last success. It only informs error
// messages and events, and decides nothing.
type evidence struct {
	pendingSince time.Time // when the first renewal after the latest result began; zero if none has
	idleSince    time.Time // when the latest renewal failed or was interrupted, unless another has begun since
	lastError    string    // the text of the latest error that says something about the server
}

// attempted reports whether a renewal has begun since the last success.
func (e *evidence) attempted() bool { return !e.pendingSince.IsZero() || !e.idleSince.IsZero() }

// noteAttempt records that a renewal has begun.
func (e *evidence) noteAttempt(at time.Time) {
	if e.pendingSince.IsZero() {
		e.pendingSince = at
	}
	e.idleSince = time.Time{}
}

// noteReply records that a renewal has succeeded, whether or not it moves the deadline.
func (e *evidence) noteReply() { e.pendingSince = time.Time{} }

// noteInterruption records that a renewal was given up before it had a result.
func (e *evidence) noteInterruption(at time.Time, err error) {
	e.idleSince = at
	if errors.Is(err, ErrUnavailable) { // the backend says what it was waiting for
		e.lastError = serverPart(err)
	}
}

// noteFailure records that a renewal has ended with an error.
func (e *evidence) noteFailure(at time.Time, err error) {
	e.pendingSince = time.Time{}
	e.idleSince = at
	e.lastError = serverPart(err)
}

// reset forgets what came before a new lease.
func (e *evidence) reset() { *e = evidence{} }

// serverPart returns the text of a renewal's error without the key, and without the cancellation by
// which a retry has replaced it.
func serverPart(err error) string {
	if outer, ok := errors.AsType[*Error](err); ok && outer.Err != nil {
		err = outer.Err
	}
	return strings.TrimPrefix(err.Error(), context.Canceled.Error()+": ")
}

// diagnosis says why a lock was not renewed. It is put into words only on demand, because thousands of
// locks can expire at once, and each must cancel its work without delay.
//
// It must hold only plain values. An error could lead to its request's context, and from there to the
// LostError, which would then never leave [causes].
type diagnosis struct {
	evidence
	at        time.Time     // when it was made
	age       time.Duration // of the lease
	interval  time.Duration // the age at which a renewal was due
	stall     time.Duration // see longestStall
	ttl       time.Duration // of the lease
	failed    bool          // a renewal has ended with an error
	heartbeat bool
}

// diagnose collects the facts that have kept the deadline from moving. The caller holds l.mu.
func (l *Lock) diagnose(now clock.Reading) *diagnosis {
	return &diagnosis{
		evidence:  l.evidence,
		at:        now.Mono,
		age:       l.leaseAge(now),
		interval:  l.term().Interval,
		stall:     l.longestStall(now),
		ttl:       l.lease.TTL,
		failed:    l.renewals.failed,
		heartbeat: l.isRenewed(),
	}
}

// String lists what has become of the renewals, the last error and any stall. It does not choose among
// them, because a server can fail while the process is busy.
func (d *diagnosis) String() string {
	text := fmt.Sprintf("not renewed for %v: %s", rounded(d.age), d.renewals())
	if d.lastError != "" {
		text += "; last error: " + strings.ReplaceAll(d.lastError, "locker: ", "")
	}
	if d.stall > d.ttl/harmlessDivisor {
		text += fmt.Sprintf("; the process was paused or too busy for at least %v", rounded(d.stall))
	}
	return text
}

// renewals says what has become of the renewals.
func (d *diagnosis) renewals() string {
	negligible := d.ttl / negligibleDivisor
	pending, pendingFor := !d.pendingSince.IsZero(), d.at.Sub(d.pendingSince)
	idleFor := d.at.Sub(d.idleSince)
	callerGaveUp := !d.heartbeat && !d.idleSince.IsZero() && idleFor > negligible
	queuedFor := d.age - d.interval - d.stall // a renewal was due, and the process could have sent it
	switch {
	case callerGaveUp:
		return fmt.Sprintf("Extend failed, and no renewal was asked for in the last %v", rounded(idleFor))
	case pending && pendingFor > negligible:
		return fmt.Sprintf("renewals got no reply in the last %v", rounded(pendingFor))
	case d.failed:
		return "renewals failed"
	case !d.heartbeat && pending:
		return fmt.Sprintf("Extend was called only in the last %v", rounded(pendingFor))
	case !d.heartbeat:
		return "no renewal was asked for (WithoutHeartbeat)"
	case queuedFor > negligible:
		return "its renewal was queued behind others that got no reply in time"
	}
	return "no renewal was sent in time"
}

// longestStall returns the longest time for which the process is known not to have run since the
// lease's Start. The caller holds l.mu.
func (l *Lock) longestStall(now clock.Reading) time.Duration {
	delayed := l.client.renewer.LongestStall(l.lease.Start)
	suspended := l.leaseAge(now) - now.Mono.Sub(l.lease.Start)
	noticedLate := -l.left(now)
	return max(delayed, suspended, noticedLate)
}

// rounded drops the digits that would only distract a reader.
func rounded(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(time.Second / 10)
}

// expiryCause says why the lock was lost, or is about to expire. It is empty if nothing is known.
func (l *Lock) expiryCause() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state == stateValid {
		return l.diagnose(l.client.clock.Now()).String()
	}
	if lost, ok := errors.AsType[*LostError](l.end); ok {
		return lost.cause()
	}
	return ""
}

// dataLoss is the cause of a loss that would otherwise look like a Break.
type dataLoss struct{}

func (dataLoss) String() string { return "the server has lost its data, as in a restart or a failover" }

// explainTaken adds what the backend knows to the loss of a lock that the server no longer has. The caller
// holds l.mu.
func (l *Lock) explainTaken(lost *LostError) {
	if witness, ok := l.lease.State.(hint.LossWitness); ok && witness.ServerLostData() {
		lost.setCause(dataLoss{})
	}
}

// causes maps a weak.Pointer[LostError] to its *diagnosis or dataLoss. That is not a field, because
// callers compare LostError values with ==. Nor is it in a wrapper, because they assert the type.
var causes sync.Map

// setCause adds d to e's message, for as long as e is reachable.
func (e *LostError) setCause(d fmt.Stringer) {
	key := weak.Make(e)
	causes.Store(key, d)
	runtime.AddCleanup(e, func(key weak.Pointer[LostError]) { causes.Delete(key) }, key)
}

// cause returns the text that setCause has added, or "".
func (e *LostError) cause() string {
	value, _ := causes.Load(weak.Make(e))
	runtime.KeepAlive(e)
	if d, ok := value.(fmt.Stringer); ok {
		return d.String()
	}
	return ""
}
