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
)

const (
	// negligibleDivisor divides the TTL into a delay that is too short to explain an expiry.
	negligibleDivisor = 15
	// decisiveDivisor divides the time that renewals had into a stall that may explain it alone. Only a
	// part of each stall is seen.
	decisiveDivisor = 3
)

// evidence is what has happened to a Lock's renewals since the last success. It only explains an
// expiry, and decides nothing.
type evidence struct {
	pendingSince  time.Time     // when the first renewal after the latest result began; zero if none has
	idleSince     time.Time     // when the latest renewal failed or was interrupted, unless another has begun since
	lastErr       error         // the latest error that says something about the server
	stalledBefore time.Duration // the scheduler's Stalled at that success
}

// diagnosis says why a lock was not renewed. It is put into words only on demand, because thousands of
// locks can expire at once, and each must cancel its work without delay.
type diagnosis struct {
	evidence
	at         time.Time     // when it was made
	age        time.Duration // of the lease
	dueFor     time.Duration // how long a renewal had been due, or possible
	stall      time.Duration // see stalledFor
	negligible time.Duration
	failed     bool // a renewal has ended with an error
	heartbeat  bool
}

// diagnose collects the facts that have kept the deadline from moving. The caller holds l.mu.
func (l *Lock) diagnose(now clock.Reading) *diagnosis {
	return &diagnosis{
		evidence:   l.evidence,
		at:         now.Mono,
		age:        l.leaseAge(now),
		dueFor:     now.Mono.Sub(l.lease.Start) - l.term().Interval,
		stall:      l.stalledFor(now),
		negligible: l.lease.TTL / negligibleDivisor,
		failed:     l.renewals.failed,
		heartbeat:  l.isRenewed(),
	}
}

// String lists the facts, and starts with the weightiest.
func (d *diagnosis) String() string {
	stalled := d.stall > d.negligible
	stallDecides := stalled && d.stall > d.dueFor/decisiveDivisor
	stall := fmt.Sprintf("the process was paused or too busy for at least %v", rounded(d.stall))
	facts := d.renewals(stallDecides)
	switch {
	case stallDecides:
		facts = stall + "; " + facts
	case stalled:
		facts += "; " + stall
	}
	blamesServerForStall := stallDecides && !d.failed // the error is that of an interrupted call
	if d.lastErr != nil && !blamesServerForStall {
		facts += "; last error: " + serverPart(d.lastErr)
	}
	return fmt.Sprintf("not renewed for %v: %s", rounded(d.age), facts)
}

// renewals says what has become of the renewals.
func (d *diagnosis) renewals(stallDecides bool) string {
	pending, pendingFor := !d.pendingSince.IsZero(), d.at.Sub(d.pendingSince)
	idleFor := d.at.Sub(d.idleSince)
	callerGaveUp := !d.heartbeat && !d.idleSince.IsZero() && idleFor > d.negligible
	switch {
	case callerGaveUp:
		return fmt.Sprintf("Extend failed, and no renewal was asked for in the last %v", rounded(idleFor))
	case pending && stallDecides: // its reply may have been waiting for the process
		return fmt.Sprintf("a renewal was pending for %v", rounded(pendingFor))
	case pending && pendingFor > d.negligible:
		return fmt.Sprintf("renewals got no reply in the last %v", rounded(pendingFor))
	case d.failed:
		return "renewals failed"
	case !d.heartbeat && pending:
		return fmt.Sprintf("Extend was called only in the last %v", rounded(pendingFor))
	case !d.heartbeat:
		return "no renewal was asked for (WithoutHeartbeat)"
	case !stallDecides && d.dueFor > d.negligible:
		return "its renewal was queued behind others that got no reply in time"
	}
	return "no renewal was sent in time"
}

// serverPart returns the text of a renewal's error without the key, and without the cancellation by
// which a retry has replaced it.
func serverPart(err error) string {
	if outer, ok := errors.AsType[*Error](err); ok && outer.Err != nil {
		err = outer.Err
	}
	text := strings.TrimPrefix(err.Error(), context.Canceled.Error()+": ")
	return strings.ReplaceAll(text, "locker: ", "")
}

// stalledFor returns the least time for which the process could not run since the last renewal. The
// caller holds l.mu.
func (l *Lock) stalledFor(now clock.Reading) time.Duration {
	starved := l.client.renewer.Stalled(now.Mono) - l.evidence.stalledBefore
	suspended := l.leaseAge(now) - now.Mono.Sub(l.lease.Start)
	noticedLate := -l.left(now)
	return max(starved+suspended, noticedLate)
}

// rounded drops the digits that would only distract a reader.
func rounded(d time.Duration) time.Duration {
	if d < time.Second {
		return d.Round(time.Millisecond)
	}
	return d.Round(time.Second / 10)
}

// expiryCause says why the lock has expired, or is about to. It is empty after any other end.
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

// causes maps a weak.Pointer[LostError] to its *diagnosis. That is not a field, because
// callers compare LostError values with ==. Nor is it in a wrapper, because they assert the type.
var causes sync.Map

// setCause adds d to e's message, for as long as e is reachable.
func (e *LostError) setCause(d *diagnosis) {
	key := weak.Make(e)
	causes.Store(key, d)
	runtime.AddCleanup(e, func(key weak.Pointer[LostError]) { causes.Delete(key) }, key)
}

// cause returns the text of e's diagnosis, or "".
func (e *LostError) cause() string {
	value, _ := causes.Load(weak.Make(e))
	runtime.KeepAlive(e)
	if d, ok := value.(*diagnosis); ok {
		return d.String()
	}
	return ""
}
