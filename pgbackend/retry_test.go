package pgbackend

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/locker/locker"
	"github.com/locker/locker/pgbackend/internal/session"
	"github.com/locker/locker/pgbackend/internal/wire"
)

func TestNextStep(t *testing.T) {
	type failure struct {
		second int // since the request began
		err    error
		want   step
	}
	held := &locker.HeldError{Key: "k"}
	locked := &pgconn.PgError{Code: wire.LockNotAvailable}
	canceled := &pgconn.PgError{Code: wire.QueryCanceled}
	allRepeats := slices.Repeat([]failure{{0, canceled, stepTry}}, maxRepeats)
	for _, tt := range []struct {
		name                       string
		noWait, outageKnown, stale bool
		failures                   []failure
	}{
		{name: "held", failures: []failure{{0, held, stepWait}, {3600, held, stepWait}}},
		{name: "held, for a single try", noWait: true, failures: []failure{{0, held, stepFail}}},
		{name: "unknown error", failures: []failure{{0, errors.New("denied"), stepFail}}},
		{name: "locked sequence", failures: []failure{{2, locked, stepPauseAndRepeat}, {3, locked, stepFail}}},
		{name: "locked sequence after a wait", failures: []failure{{60, held, stepWait}, {62, locked, stepPauseAndRepeat}, {63, locked, stepFail}}},
		{name: "stale session", stale: true, outageKnown: true, failures: []failure{{60, wire.ErrEnded, stepTry}}},
		{name: "new session ended", failures: []failure{{0, wire.ErrEnded, stepFail}}},
		{name: "silence", failures: []failure{{9, session.ErrNoReply, stepPauseAndTry}, {10, context.DeadlineExceeded, stepFail}}},
		{name: "silence in a known outage", outageKnown: true, failures: []failure{{0, session.ErrNoReply, stepFail}}},
		{name: "silence after a wait", failures: []failure{
			{0, held, stepWait}, {60, session.ErrNoReply, stepPauseAndTry}, {69, session.ErrNoReply, stepPauseAndTry}, {70, session.ErrNoReply, stepFail},
		}},
		{name: "repeats run out", failures: slices.Concat(allRepeats, []failure{{0, errTokenSource, stepFail}})},
		{name: "a holder restores the repeats", failures: slices.Concat(allRepeats, []failure{{0, held, stepWait}, {0, errTokenSource, stepTry}})},
	} {
		began := time.Unix(1000, 0)
		budget := newRetries(locker.Request{TTL: 30 * time.Second, NoWait: tt.noWait}, began)
		for i, f := range tt.failures {
			if got := budget.next(f.err, began.Add(time.Duration(f.second)*time.Second), tt.outageKnown, func() bool { return tt.stale }); got != f.want {
				t.Errorf("%s: failure %d leads to step %d, want %d", tt.name, i, got, f.want)
			}
		}
	}
}
