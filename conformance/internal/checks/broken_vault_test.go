package checks

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
)

// vaultBug is a planted bug that shows during or after a fault of the server, or in its clean-up.
type vaultBug string

// These variants are correct.
const (
	correctVault   vaultBug = "correct"
	restartsEmpty  vaultBug = "it declares that a restart frees locks"
	countsTTLsAnew vaultBug = "a restart gives each lease its whole TTL again"
	backsOff       vaultBug = "the client waits for 10 s after a failure"
	startsSlowly   vaultBug = "the server is ready 5 s after its start"
)

const (
	expiryDiesAtRefusal vaultBug = "the expiry task dies at a refused write"
	expiryDiesInPause   vaultBug = "the expiry task dies in a pause"
	expiryCountsUptime  vaultBug = "expiries count from the start of the server"
	restoresNoTimers    vaultBug = "a restart restores valid leases without their timers"
	restoresNoLeases    vaultBug = "a restart drops leases"
	newLeasesStay       vaultBug = "leases from after a restart do not expire"
	renewalsStop        vaultBug = "renewals after a restart write nothing"
	expiryWakesNobody   vaultBug = "an expiry after a restart wakes no waiter"
	triesThreeTimes     vaultBug = "the client stops reconnecting after three calls"
	givesUpWhileIdle    vaultBug = "the client stops reconnecting after 3 s"
	leaksPool           vaultBug = "each refused call keeps its place in the pool"
	losesScript         vaultBug = "the client does not load its script for Extend again"
	subscribesOnce      vaultBug = "the client does not subscribe again"
	forgetsWaiter       vaultBug = "a waiter does not notice that it has lost its position"

	sweepsReleased vaultBug = "the clean-up deletes a released record without looking again"
	sweepsExpired  vaultBug = "the clean-up deletes an expired record without looking again"

	blockedIsLoss vaultBug = "a renewal that is blocked and then refused is a loss"
	blockedIsDone vaultBug = "a renewal that is blocked and then refused is a success"
)

const (
	vaultTick = 10 * time.Millisecond // of the expiry task
	vaultPoll = time.Second           // of a waiter
	sweepGap  = 60 * time.Millisecond // between the clean-up's read and its deletions
)

// vault is a server that keeps its rows on a disk. Only its expiry task frees an abandoned lease.
type vault struct {
	bug       vaultBug
	retention time.Duration // of a free row
	blocks    time.Duration // each write before it is refused, one after another
	writing   chan struct{} // has an element while a write is blocked

	mu      sync.Mutex
	rows    map[string]*vaultRow
	token   uint64
	changed chan struct{} // closed when a key becomes free
	started time.Time
	killed  time.Time
	lives   int  // how often it has restarted
	gaveUp  int  // how often it was down for so long that givesUpWhileIdle shows
	expires bool // the expiry task is running

	down, paused, refuses bool
}

type vaultRow struct {
	id       string // empty if the key is free
	ttl      time.Duration
	until    time.Time // when the lease ends or has ended
	released bool
}

// startVault returns a harness whose server has been up for a minute.
func startVault(t *testing.T, v *vault) Harness {
	v.rows, v.changed, v.writing = make(map[string]*vaultRow), make(chan struct{}), make(chan struct{}, 1)
	v.started, v.expires = time.Now().Add(-time.Minute), true
	ctx, stop := context.WithTimeout(t.Context(), 10*time.Minute)
	t.Cleanup(stop)
	go every(ctx, vaultTick, v.expire)
	if v.retention > 0 {
		go every(ctx, time.Second, func() { v.sweep(ctx) })
	}
	locked := func(steps ...func()) func(context.Context) error {
		return func(context.Context) error {
			v.mu.Lock()
			defer v.mu.Unlock()
			for _, step := range steps {
				step()
			}
			return nil
		}
	}
	set := func(flag *bool, value bool) func(context.Context) error { return locked(func() { *flag = value }) }
	return Harness{TTL: time.Second, Open: v.open, Server: Server{
		Pause: set(&v.paused, true), Resume: set(&v.paused, false),
		RefuseWrites: set(&v.refuses, true), AcceptWrites: set(&v.refuses, false),
		Kill: locked(v.kill), Start: locked(v.start), Crash: locked(v.kill, v.start), Restart: locked(v.kill, v.start),
		Wipe: locked(v.kill, func() { clear(v.rows) }, v.start),
	}}
}

func every(ctx context.Context, d time.Duration, f func()) {
	for sometimes(ctx, d, d+1) {
		f()
	}
}

func (v *vault) kill() { v.down, v.killed = true, time.Now() }

func (v *vault) start() {
	now := time.Now()
	for key, r := range v.rows {
		switch {
		case v.bug == restartsEmpty, v.bug == restoresNoLeases:
			delete(v.rows, key)
		case v.bug == countsTTLsAnew:
			r.until = now.Add(r.ttl + time.Second)
		case v.bug == expiryCountsUptime:
			r.until = now.Add(r.until.Sub(v.started))
		case v.bug == restoresNoTimers && r.until.After(now):
			r.until = now.Add(locker.MaxTTL)
		}
	}
	if now.Sub(v.killed) > 3*time.Second {
		v.gaveUp++
	}
	v.down, v.expires, v.started = false, true, now
	v.lives++
}

func (v *vault) isDown() bool {
	return v.down || v.bug == startsSlowly && time.Since(v.started) < 5*time.Second
}

// expire is one round of the expiry task.
func (v *vault) expire() {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, r := range v.rows {
		switch {
		case r.id == "" || time.Now().Before(r.until) || !v.expires:
		case v.refuses && v.bug == expiryDiesAtRefusal, v.paused && v.bug == expiryDiesInPause:
			v.expires = false
		case !v.refuses && !v.paused && !v.isDown():
			r.id = ""
			v.notify()
		}
	}
}

func (v *vault) notify() {
	close(v.changed)
	v.changed = make(chan struct{})
}

// sweep is one round of the clean-up.
func (v *vault) sweep(ctx context.Context) {
	isOld := func(r *vaultRow) bool { return r.id == "" && time.Since(r.until) > v.retention }
	blind := make(map[string]bool) // has the old rows
	v.mu.Lock()
	for key, r := range v.rows {
		if isOld(r) {
			blind[key] = r.released && v.bug == sweepsReleased || !r.released && v.bug == sweepsExpired
		}
	}
	v.mu.Unlock()
	sometimes(ctx, sweepGap, sweepGap+1)
	v.mu.Lock()
	defer v.mu.Unlock()
	for key := range blind {
		if r := v.rows[key]; r != nil && (blind[key] || isOld(r)) {
			delete(v.rows, key)
		}
	}
}

// vaultLocker is a client of a vault, whose mutex guards its fields.
type vaultLocker struct {
	*vault
	firstLife, firstGaveUp int // those of the vault when it was opened

	failures, refusals int
	retryAt            time.Time
}

func (v *vault) open(_ context.Context, net *Network) (locker.Locker, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.isDown() {
		return nil, locker.ErrUnavailable
	}
	return net.Wrap(&vaultLocker{vault: v, firstLife: v.lives, firstGaveUp: v.gaveUp}), nil
}

func (l *vaultLocker) isBroken() bool {
	return l.bug == triesThreeTimes && l.failures >= 3 || l.bug == givesUpWhileIdle && l.gaveUp > l.firstGaveUp ||
		l.bug == leaksPool && l.refusals >= 16 || time.Now().Before(l.retryAt)
}

// write runs one atomic step on the server.
func (l *vaultLocker) write(ctx context.Context, step func() error) error {
	for {
		paused, err := l.tryWrite(step)
		if errors.Is(err, errRefusedWrite) && l.blocks > 0 {
			return l.block(ctx)
		}
		if !paused {
			return err
		}
		if !sometimes(ctx, vaultTick, 2*vaultTick) {
			return ctx.Err()
		}
	}
}

func (l *vaultLocker) tryWrite(step func() error) (paused bool, _ error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.isBroken():
		return false, locker.ErrUnavailable
	case l.isDown():
		l.failures++
		if l.bug == backsOff {
			l.retryAt = time.Now().Add(10 * time.Second)
		}
		return false, locker.ErrUnavailable
	case l.paused:
		return true, nil
	case l.refuses:
		l.refusals++
		return false, errRefusedWrite
	}
	return false, step()
}

func (l *vaultLocker) block(ctx context.Context) error {
	select {
	case l.writing <- struct{}{}:
		defer func() { <-l.writing }()
		if sometimes(ctx, l.blocks, l.blocks+1) {
			return errRefusedWrite
		}
	case <-ctx.Done():
	}
	return ctx.Err()
}

func (l *vaultLocker) Acquire(ctx context.Context, req locker.Request) (locker.Lease, error) {
	lease := locker.Lease{Key: req.Key, ID: req.ID, Holder: req.Holder, TTL: req.TTL}
	for waitsSince := time.Now(); ; {
		var changed <-chan struct{}
		poll := vaultPoll
		lease.Start = time.Now()
		err := l.write(ctx, func() error {
			r, restarted := l.rows[req.Key], l.lives > l.firstLife
			if l.bug == forgetsWaiter && waitsSince.Before(l.started) {
				return locker.ErrHeld
			}
			if r == nil || r.id == "" {
				lease.Token = l.grant(req)
				return nil
			}
			switch {
			case l.bug == expiryWakesNobody && restarted && !waitsSince.Before(l.started):
				poll = time.Hour
			case l.bug != subscribesOnce || !restarted:
				changed = l.changed
			}
			return locker.ErrHeld
		})
		if req.NoWait || !errors.Is(err, locker.ErrHeld) {
			return lease, err
		}
		select {
		case <-changed:
		case <-time.After(poll):
		case <-ctx.Done():
			return lease, errors.Join(ctx.Err(), err)
		}
	}
}

func (v *vault) grant(req locker.Request) (token uint64) {
	v.token++
	v.rows[req.Key] = &vaultRow{id: req.ID, ttl: req.TTL, until: time.Now().Add(req.TTL)}
	if v.bug == newLeasesStay && v.lives > 0 {
		v.rows[req.Key].until = time.Now().Add(locker.MaxTTL)
	}
	return v.token
}

func (l *vaultLocker) Extend(ctx context.Context, lease locker.Lease) (locker.Lease, error) {
	lease.Start = time.Now()
	err := l.write(ctx, func() error {
		switch r := l.rows[lease.Key]; {
		case r == nil || r.id != lease.ID:
			return locker.ErrLost
		case l.bug == losesScript && l.lives > l.firstLife:
			return errors.New("no such script")
		case l.bug == renewalsStop && l.lives > 0:
		case time.Until(r.until) < lease.TTL:
			r.until = time.Now().Add(lease.TTL)
		}
		return nil
	})
	switch refused := errors.Is(err, errRefusedWrite); {
	case refused && l.bug == blockedIsLoss:
		return lease, locker.ErrLost
	case refused && l.bug == blockedIsDone:
		return lease, nil
	}
	return lease, err
}

func (l *vaultLocker) Release(ctx context.Context, lease locker.Lease) error {
	return l.write(ctx, func() error {
		if r := l.rows[lease.Key]; r != nil && r.id == lease.ID {
			r.id, r.until, r.released = "", time.Now(), true
			l.notify()
		} else if lease.Token != 0 && (r == nil || !r.released) {
			return locker.ErrLost
		}
		return nil
	})
}

func (l *vaultLocker) Capabilities() locker.Capabilities {
	caps := locker.Capabilities{Backend: "vault", Expiry: 2 * vaultTick, Notifies: true, Fallback: vaultPoll}
	if l.bug == restartsEmpty {
		caps.EarlyFree = locker.EarlyFreeRestart
	}
	return caps
}

func (l *vaultLocker) Close() error { return nil }
