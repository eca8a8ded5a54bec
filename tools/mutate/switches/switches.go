// Package switches is copied into each mutated package, where it turns one mutant on.
//
// The environment variable LOCKER_MUTANT holds the mutant's ID. If it is 0, the code runs unchanged,
// and prints the ID of each mutant that would have made a difference, once for each value of
// LOCKER_CHECK.
//
//nolint:unused // the mutated code calls these functions
package switches

import (
	"fmt"
	"os"
	"reflect"
	"strconv"
	"sync"
	"time"
)

var (
	activeMutant, _ = strconv.Atoi(os.Getenv("LOCKER_MUTANT"))
	reachedMutants  sync.Map // for each ID, the check in which it was last printed
)

// mutated reports whether a mutant is on. Call it only if the mutant would make a difference.
func mutated(id int) bool {
	if activeMutant == 0 {
		check := os.Getenv("LOCKER_CHECK")
		if last, _ := reachedMutants.Swap(id, check); last != check {
			fmt.Println("reached mutant", id)
		}
	}
	return id == activeMutant
}

func mutatedTo[T comparable](id int, value, replacement T) T {
	if value != replacement && mutated(id) {
		return replacement
	}
	return value
}

func mutatedZero[T any](id int, value T) (zero T) {
	if activeMutant != 0 && activeMutant != id {
		return value // spares the reflection
	}
	if isZero := reflect.ValueOf(new(value)).Elem().IsZero(); !isZero && mutated(id) {
		return zero
	}
	return value
}

func mutatedScale(id int, d, times, over time.Duration) time.Duration {
	return mutatedTo(id, d, d/over*times)
}

// mutatedResults2 and mutatedResults3 take the ID in a second call, because a call with several
// results must be the only argument.
func mutatedResults2[A any](a A, err error) func(id int) (A, error) {
	return func(id int) (A, error) { return a, mutatedZero(id, err) }
}

func mutatedResults3[A, B any](a A, b B, err error) func(id int) (A, B, error) {
	return func(id int) (A, B, error) { return a, b, mutatedZero(id, err) }
}
