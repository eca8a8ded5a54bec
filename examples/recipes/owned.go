package recipes

import (
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
)

// ErrNotLocked means that UnlockAs has found the key free.
var ErrNotLocked = errors.New("the key is not locked")

var errNoOwner = errors.New("the owner's ID is empty")

// LockAs tries once to lock key for d, in the name of an owner. Nothing renews the lock, and it outlives this
// process. Nothing stops the work when it expires either, so prefer [locker.Client.Do].
//
// Give each holder an ID of its own. Every client of the server can read it. The error matches
// [locker.ErrHeld] if the key is locked, even by the same owner. The backend must have handover.
func LockAs(ctx context.Context, client *locker.Client, key, owner string, d time.Duration) error {
	if owner == "" {
		return errNoOwner
	}
	lock, err := client.Acquire(ctx, key, locker.WithNoWait(), locker.WithHolder(owner), locker.WithMinHold(0))
	if err != nil {
		return err
	}
	defer func() { _ = lock.Release(ctx) }() // does nothing after Detach
	_, err = lock.Detach(ctx, d)
	return err
}

// UnlockAs frees key if owner has locked it, in any process. If owner has no lock, the error matches
// [ErrNotLocked], [locker.ErrHeld] for another owner's, or [locker.ErrLost] if it has ended during the call.
//
// Like a release, it works after ctx is canceled. It fails in an outage, and once Shutdown has begun. The key
// then stays locked until it expires, or until another call succeeds.
func UnlockAs(ctx context.Context, client *locker.Client, key, owner string) error {
	if owner == "" {
		return errNoOwner // it would match any lock without a label
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 10*time.Second)
	defer cancel()
	held, err := client.Inspect(ctx, key)
	switch {
	case err != nil:
		return err
	case held.Token == 0:
		return ErrNotLocked
	case held.Holder != owner:
		return &locker.HeldError{Key: held.Key, Holder: held.Holder, Remaining: held.Remaining}
	}
	return client.Break(ctx, key, held.Token) // the token protects a later holder
}
