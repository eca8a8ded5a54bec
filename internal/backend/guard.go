package backend

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/locker/locker"
)

// LocksToGuard returns the locks in the order of their keys, in which guards cannot deadlock each other.
// It fails if a guard of the named backend cannot fence with each of their tokens.
func LocksToGuard(name string, locks map[string]*locker.Lock) ([]*locker.Lock, error) {
	if len(locks) == 0 {
		return nil, Wrap(name, "guard", "", errors.New("the map of locks is empty"))
	}
	for _, key := range slices.Sorted(maps.Keys(locks)) {
		switch lock := locks[key]; {
		case lock == nil:
			return nil, Wrap(name, "guard", key, errors.New("the lock is nil"))
		case lock.Shared():
			return nil, Wrap(name, "guard", lock.Key(), errSharedGuard)
		}
	}
	byKey := func(a, b *locker.Lock) int { return strings.Compare(a.Key(), b.Key()) } // the map's keys may be others
	return slices.SortedFunc(maps.Values(locks), byKey), nil
}

var errSharedGuard = errors.New("a shared lock cannot guard a transaction, because readers' tokens have no order: " +
	"take the lock without WithShared")
