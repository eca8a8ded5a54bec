//go:build unix

package jobfaults

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"slices"
)

type kind string

const (
	recovered kind = "recovered" // Recover is about to return nil
	began     kind = "began"     // Work has been called
	finished  kind = "finished"  // Work is about to return nil
	succeeded kind = "succeeded" // Do has returned nil
)

// event is one line of a worker's output.
type event struct {
	Kind     kind
	Token    uint64
	Period   int
	Previous uint64 // the token of the run that was recovered
}

// The invariants.
var (
	errUnrecovered = errors.New("work began before an unfinished run was recovered")
	errRepeated    = errors.New("a period ran after its success")
	errRows        = errors.New("a row was not written exactly once")
)

// history is what all workers have reported. Tokens order it, because a paused worker reports late.
type history []event

func (h history) of(k kind) map[uint64]event {
	byToken := make(map[uint64]event)
	for _, e := range h {
		if e.Kind == k {
			byToken[e.Token] = e
		}
	}
	return byToken
}

// lastPeriod returns the latest period that is known to have succeeded.
func (h history) lastPeriod() (period int) {
	for _, e := range h.of(succeeded) {
		period = max(period, e.Period)
	}
	return period
}

func (h history) check() error {
	works, finishes, successes := h.of(began), h.of(finished), h.of(succeeded)
	firstRecovery := make(map[uint64]uint64) // by the token of the recovered run
	for token, e := range h.of(recovered) {
		if first, ok := firstRecovery[e.Previous]; !ok || token < first {
			firstRecovery[e.Previous] = token
		}
	}
	var errs []error
	var previous uint64
	done := 0
	for _, token := range slices.Sorted(maps.Keys(works)) {
		_, complete := finishes[previous]
		if by, ok := firstRecovery[previous]; previous != 0 && !complete && (!ok || by > token) {
			errs = append(errs, fmt.Errorf("%w: token %d after %d", errUnrecovered, token, previous))
		}
		if works[token].Period <= done {
			errs = append(errs, fmt.Errorf("%w: period %d, token %d", errRepeated, works[token].Period, token))
		}
		previous, done = token, max(done, successes[token].Period)
	}
	return errors.Join(errs...)
}

// checkRows verifies that no row was written twice, and that the periods up to done are complete.
func checkRows(ctx context.Context, db *sql.DB, done int) error {
	var all, distinct, complete int
	err := db.QueryRowContext(ctx, `SELECT count(*), count(DISTINCT (period, n)), count(*) FILTER (WHERE period <= $1)
		FROM imported`, done).Scan(&all, &distinct, &complete)
	if err == nil && (all != distinct || complete != done*rowsPerPeriod) {
		err = fmt.Errorf("%w: %d duplicates, and %d rows in %d periods", errRows, all-distinct, complete, done)
	}
	return err
}
