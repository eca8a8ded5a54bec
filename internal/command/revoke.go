package command

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/locker/locker"
	lockerbackend "github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/lockurl"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/shellword"
	"github.com/locker/locker/internal/ticket"
)

const (
	// outageWait is how long a revocation retries an outage.
	outageWait = 15 * time.Second
	// revokePoll is the pause between its inspections of the lock.
	revokePoll = 200 * time.Millisecond
	// revokedTTL is the least that the lease of a revocation lasts.
	revokedTTL = time.Second
)

// A finder returns the current holder of one grant, or ErrLost if that grant has ended.
type finder func(context.Context) (locker.Holding, error)

// revoke ends a grant, and lets no other holder start beside its work. It waits for up to limit until
// the key is free, and reports whether it is. It returns ErrLost if the grant had ended before. The backend
// must be a Transferer. The url is the value of --url, if any.
func revoke(ctx context.Context, l locker.Locker, url string, find finder, limit time.Duration) (free bool, _ error) {
	r := revocation{locker: l, url: url, find: find}
	began, replied := time.Now(), time.Now()
	explained := !showAdvice
	longest := limit + l.Capabilities().Expiry // so that a TTL as long as the limit is awaited
	var waitUntil time.Time                    // counts from the inspection that finds the lock revoked
	for ctx.Err() == nil {
		if !r.revoked {
			waitUntil = time.Now().Add(longest)
		}
		free, err := r.advance(ctx)
		givesUp := err != nil || time.Now().After(waitUntil)
		switch {
		case free:
			return true, nil
		case isOutage(err) && time.Since(replied) < outageWait:
		case r.revoked && givesUp:
			r.printStillLocked("")
			return false, nil
		case err != nil:
			return false, err
		default:
			replied = time.Now()
		}
		if !explained && r.revoked && time.Since(began) > longWait {
			r.printStillLocked("; waiting until the holder has stopped, for up to " + shortDuration(limit))
			explained = true
		}
		pace.Sleep(ctx, revokePoll)
	}
	return false, ctx.Err()
}

// revocation is the progress of revoke.
type revocation struct {
	locker locker.Locker
	url    string // the value of --url, if any
	find   finder

	found   bool           // the grant has been seen
	revoked bool           // its holder can no longer renew it
	held    locker.Holding // at the latest inspection
	expires time.Time      // of its lease, at the latest inspection
}

// printStillLocked describes a key whose lock is revoked, with what this process does about it. It also
// prints the command that frees the key, without any part that has a password.
func (r *revocation) printStillLocked(doing string) {
	key, left := r.held.Key, time.Until(r.expires)+r.locker.Capabilities().Expiry
	message := fmt.Sprintf("%s is still locked: its lock is revoked, and it frees itself within %s%s; "+
		"if the job has ended, break the lock now with --force", display(key), shortBound(left), doing)
	command := fmt.Sprintf("%s break --force --yes --token %d", ownName(), r.held.Token)
	switch {
	case maskURLs(key) != key:
		printMessage("%s", message)
		return
	case r.url == "":
		message += ", with the same LOCKER_URL"
	case lockurl.Redact(r.url) != r.url:
		message += "; add your --url before any -- (it is not shown because of its password)"
	default:
		command += " --url " + shellword.Quote(r.url)
	}
	if strings.HasPrefix(strings.TrimSpace(key), "-") { // for other keys, a flag can be added at the end
		command += " --"
	}
	printWithCommand(message, command+" "+shellword.Quote(key))
}

// shortBound rounds d up to seconds, or to minutes if it is long.
func shortBound(d time.Duration) string {
	if d < 2*time.Minute {
		return (max(d, 1) + time.Second - 1).Truncate(time.Second).String()
	}
	return strings.TrimSuffix((d + time.Minute - 1).Truncate(time.Minute).String(), "0s")
}

// advance inspects the grant, and takes it from its holder if it still has one. It reports whether
// the grant has ended since the first inspection.
//
// The lease is transferred and not broken, so the key stays locked at least until it would have
// expired. The holder's process can free it sooner; see freeRevoked.
func (r *revocation) advance(ctx context.Context) (free bool, err error) {
	finding, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	held, err := r.find(finding)
	if errors.Is(err, locker.ErrLost) && r.found {
		return true, nil
	}
	if err != nil {
		return false, err
	}
	id := ticket.ID(held.ID)
	r.found = true
	r.held = held
	r.expires = time.Now().Add(held.Remaining)
	r.revoked = id.IsRevoked()
	if r.revoked {
		return false, nil
	}

	ctx, cancel = context.WithTimeout(ctx, serverTimeout) // on etcd, a transfer takes several requests
	defer cancel()
	from := locker.Lease{Key: held.Key, ID: held.ID, Token: held.Token}
	if !id.IsDetached() {
		from.State = lockerbackend.Revocation{}
	}
	to := locker.Request{Key: held.Key, ID: string(id.NextRevoked()), Holder: held.Holder, TTL: revokedTTL, NoWait: true, NoExtend: true}
	transferer, _ := locker.As[locker.Transferer](r.locker)
	lease, err := transferer.Transfer(ctx, from, to)
	if err == nil && id.IsDetached() { // no work runs under it
		err = r.locker.Release(ctx, lease)
		free = err == nil
	}
	if errors.Is(err, locker.ErrLost) { // a step may have begun or ended, which the next inspection shows
		return false, nil
	}
	return free, err
}

// freeRevoked frees the keys that revoke has kept locked for this run, whose child has exited. It
// ignores errors, because those keys also expire.
func (j *job) freeRevoked(ctx context.Context, client *locker.Client) {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()
	for _, lock := range j.locks {
		held, err := client.Inspect(ctx, lock.Key())
		if err == nil && ticket.ID(held.ID).IsRevoked() {
			_ = client.Break(ctx, lock.Key(), lock.Token())
		}
	}
}
