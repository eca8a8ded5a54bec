package checks

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/locker/locker"
)

var agingChecks = []check{{
	name: "long-leases",
	clause: "However old a request is, and whatever its history, nobody else gets the key before Start + " +
		"TTL, and the key is free soon afterwards. The tokens of an unused key keep increasing.",
	background: true,
	soaks:      true,
	run:        longLeases,
}}

const (
	// minBriefTTL is the least TTL of the leases that long-leases renews. It outlasts most stalls.
	minBriefTTL = 4 * time.Second
	// minSpan is the least age at which a request is left to expire. With the time that this takes, it
	// fits in defaultTTL, for which the check runs anyway.
	minSpan = 9 * time.Second
	// stagger separates the subjects' calls, which would otherwise open a connection each.
	stagger = 40 * time.Millisecond
)

// aging is what the subjects of long-leases share.
type aging struct {
	holder, other, observer contender

	brief   time.Duration // the TTL of a lease that is renewed or replaced
	longest time.Duration // the TTL of a lease that should outlast the check
	span    time.Duration // about how old a subject that expires gets

	aborted context.Context // canceled if the check fails or is interrupted
	abort   context.CancelFunc
}

// longLeases lets requests age while the other checks run, and for at least the default TTL and
// Harness.Soak.
func longLeases(t *trial) {
	deadline := time.Now().Add(t.watchdog()*4/5 + t.Soak)
	a := t.newAging()
	defer a.abort()
	var ledgers []*ledger
	for _, d := range slices.Compact([]time.Duration{defaultTTL, t.long, a.longest}) {
		ledgers = append(ledgers, t.newAndExtended(a.holder, d)...)
	}
	// A driver's keepalives can hide that the server has granted a shorter TTL than the lease has.
	remote, net := t.open()
	partitioned := contender{remote, "the partitioned holder"}
	silent := t.newAndExtended(partitioned, a.longest)
	net.Cut()

	finish := t.startSubjects(a)
	watched := t.watchLeases(append(ledgers, silent...), a.observer, deadline)
	net.Heal()
	finish()
	for _, l := range silent {
		l.release(partitioned) // here, because a cleanup would not repeat it on a new connection
	}
	if watched == 0 {
		t.Skipf("not exercised: no lease of %v or longer was seen held", defaultTTL)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.watched = watched
}

func (t *trial) newAging() *aging {
	a := &aging{holder: t.contender("the holder"), observer: t.contender("the observer")}
	a.other = contender{a.observer.Locker, "the other client"}
	a.aborted, a.abort = context.WithCancel(t.ctx)
	const renewedTTLs = 30 // limits the requests of a long soak
	a.brief = t.allowed(max(minBriefTTL, t.TTL, (t.Soak / renewedTTLs).Truncate(time.Second)))
	a.span = max(minSpan, 2*a.brief, t.Soak)
	a.longest = min(max(10*time.Minute, 2*t.Soak), locker.MaxTTL)
	sample := t.longLease(a.holder, a.longest)
	if _, granted := sample.claim(a.holder); !granted {
		a.longest = t.longest
	}
	sample.release(a.holder)
	return a
}

// watchLeases probes the keys every second until they are old enough. It returns the greatest age at
// which it saw a lease held.
func (t *trial) watchLeases(ledgers []*ledger, observer contender, deadline time.Time) (watched time.Duration) {
	began, least := time.Now(), max(defaultTTL, t.Soak, t.check.earlier.aged)
	for done := false; !done && !t.failed() && t.ctx.Err() == nil; {
		if age := time.Since(began); age < least {
			t.wait(t.ctx.Done(), min(time.Second, least-age))
		} else {
			t.wait(t.check.othersDone, time.Second)
		}
		done = time.Since(began) >= least && (t.wait(t.check.othersDone, 0) || time.Now().After(deadline))
		for _, l := range ledgers {
			if l.claimed() && l.probe(observer) {
				watched = time.Since(began)
			}
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.findings.aged = time.Since(began)
	return watched
}

// longLease gives the holder a lease of d on a new key until the check ends, unless the backend
// refuses that TTL.
func (t *trial) longLease(holder contender, d time.Duration) *ledger {
	l := t.ledger(fmt.Sprintf("A lease of %v", d))
	t.cleanup(func() { l.release(holder) })
	req := l.request(d)
	if err := l.acquire(t.ctx, holder, req); err != nil {
		t.Logf("a TTL of %v was not checked: %v", d, err)
		l.withdraw(holder, req.ID, err)
	}
	return l
}

// newAndExtended calls longLease twice, and extends one of the leases.
func (t *trial) newAndExtended(holder contender, d time.Duration) []*ledger {
	extended := t.longLease(holder, d)
	extended.confirm(holder)
	return []*ledger{t.longLease(holder, d), extended}
}

// startSubjects starts to age every state that the backend has. Finish makes the remaining subjects
// due, and waits until all are verified.
func (t *trial) startSubjects(a *aging) (finish func()) {
	var running sync.WaitGroup
	var partial bool
	end := make(chan struct{})
	for _, expires := range []bool{false, true} {
		for _, state := range requestStates {
			offered := state.offered == nil || state.offered(a.holder.Locker)
			if !offered || expires && state.once {
				continue
			}
			if !t.canAfford(state, expires) {
				partial = true
				continue
			}
			s := &subject{ledger: t.ledger("Aging " + state.name), aging: a, expires: expires, due: end}
			if expires {
				s.due = t.after(a.aborted, a.span-a.brief/2)
			}
			running.Go(func() {
				defer t.recovered()
				defer s.release(a.holder)
				state.age(s, state)
			})
			t.wait(t.ctx.Done(), stagger)
		}
	}
	if partial {
		t.lacks("MaxConns")
	}
	return func() {
		if t.failed() {
			a.abort()
		}
		close(end)
		running.Wait()
	}
}

// canAfford reports whether Harness.MaxConns leaves room for a subject. The check keeps its connections
// throughout the run, and a backend may need one for each waiter and each TTL.
func (t *trial) canAfford(state requestState, expires bool) bool {
	cheap := !expires && !state.waits
	return cheap || !t.shortOfConns()
}

// after returns a channel that is closed after d, or when ctx is done.
func (t *trial) after(ctx context.Context, d time.Duration) <-chan struct{} {
	passed := make(chan struct{})
	t.spawn(func() {
		defer close(passed)
		t.wait(ctx.Done(), d)
	})
	return passed
}
