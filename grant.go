package locker

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/locker/locker/internal/clock"
)

var errSuspended = errors.New("the machine was suspended during the request")

// confirm makes a pending lock valid, with a lease whose request began at before. It renews the lease
// first if little of it is known to be left. If confirm fails, the server may still hold the lease.
func (l *Lock) confirm(wait context.Context, lease Lease, before clock.Reading) error {
	after := l.client.clock.Now()
	if !l.needsRenewal(lease, before, after) {
		return l.grant(lease, before, after)
	}

	before = after
	renewed, err := l.client.locker.Extend(wait, lease)
	after = l.client.clock.Now()
	switch {
	case errors.Is(err, ErrLost):
		return unavailable(fmt.Errorf("the server did not confirm the grant: %v", err)) //nolint:errorlint // Acquire never returns ErrLost
	case err != nil:
		return err
	case after.Parted(before):
		return errSuspended
	}
	return l.grant(renewed, before, after)
}

// needsRenewal reports whether a new lease must be renewed before it is used. The call that returned
// it ran from before to after.
func (l *Lock) needsRenewal(lease Lease, before, after clock.Reading) bool {
	// Start says nothing about the lease's age if the machine has been suspended since. That can be
	// ruled out only for the time of the call.
	suspended := after.Parted(before)
	predatesCall := before.Mono.Sub(lease.Start) > margin(lease.TTL)

	// A lease that aged during the wait may leave little before the caller's own margin.
	usable := lease.TTL - l.settings.margin
	halfUsed := l.settings.margin > 0 && after.Mono.Sub(lease.Start) > usable/2

	return suspended || predatesCall || halfUsed
}

// grant makes the lock valid with its first lease, and schedules its renewals. It fails if the lease
// has already ended or the Client is closed.
func (l *Lock) grant(lease Lease, before, now clock.Reading) error {
	shard := l.client.renewer.shard(lease)
	l.mu.Lock()
	l.shard = shard
	err := l.activate(lease, before, now)
	term := l.term()
	l.mu.Unlock()
	if err != nil {
		return err
	}
	l.client.renewer.Add(l.ctx, &l.entry, l, term)
	for _, earlier := range l.client.queue.revokedBy(l) {
		earlier.lostByBackend(ReasonTaken)
	}
	return nil
}

// activate moves a pending lock to stateValid. The caller holds l.mu.
func (l *Lock) activate(lease Lease, before, now clock.Reading) error {
	if l.state == stateRevoked {
		return unavailable(fmt.Errorf("revoked before the grant arrived: %v", l.end)) //nolint:errorlint // Acquire never returns ErrLost
	}
	l.lease.Token = lease.Token
	l.acquired = now.Mono
	l.accept(lease, before, now)
	// The hold starts with the lease. Start has no boot clock, so that is derived from before.
	startOffset := l.lease.Start.Sub(before.Mono)
	l.hold.start = clock.Reading{Mono: l.lease.Start, Boot: before.Boot + startOffset}
	if l.left(now) <= 0 {
		took := now.Since(lease.Start, before).Round(time.Millisecond)
		return unavailable(fmt.Errorf("granted too late: the reply took %v, which used up the TTL of %v", took, lease.TTL))
	}
	if err := l.client.keep(l); err != nil {
		return err
	}
	l.state = stateValid
	if l.admitted {
		l.client.queue.hold(l)
	}
	l.timer = time.AfterFunc(l.untilNextCheck(), l.onTimer)
	return nil
}
