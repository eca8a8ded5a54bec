package backend

import (
	"errors"

	"github.com/locker/locker"
)

// CheckGuardedLock returns an error if a guard of the named backend cannot fence with the lock's token.
func CheckGuardedLock(name string, lock *locker.Lock) error {
	switch {
	case lock == nil:
		return Wrap(name, "guard", "", errors.New("the lock is nil"))
	case lock.Shared():
		return Wrap(name, "guard", lock.Key(), errSharedGuard)
	}
	return nil
}

var errSharedGuard = errors.New("a shared lock cannot guard a transaction, because readers' tokens have no order: " +
	"take the lock without WithShared")
