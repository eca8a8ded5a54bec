package job

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/locker/locker"
)

// Status describes a job's runs. It is zero if the job has no record. Fields may be added.
type Status struct {
	// Running reports whether the job's work or recovery is running now.
	Running bool
	// Last is the last run whose work began.
	Last Attempt
	// LastSuccess and LastFailure are the last runs that succeeded and that did not. A recovery that
	// returns an error counts as a failure.
	LastSuccess, LastFailure Attempt
	// Failures counts the failures since LastSuccess.
	Failures int
	// NewestSuccess is when the last success ended that was not the backfill of an older period, or
	// zero if there was none. Alert on its age.
	NewestSuccess time.Time
	// Unfinished lists the periods whose last run failed or vanished. Missed lists those of Every or
	// Months in which no work began although it has in a later one, such as the weekends of a job for
	// weekdays. Each has up to ten of the latest, oldest first.
	Unfinished, Missed []string
	// Checkpoint is the saved checkpoint, if any.
	Checkpoint []byte
	// Err matches [ErrFuture] if Last or LastSuccess is from the future, or if a period ahead has been
	// run by mistake. That may show only once a call for the current period has been refused. The age of
	// the last success then means nothing, so alert on Err too.
	Err error
}

// Status reads the job's record without taking the lock. It uses only Key and Records.
//
// A run whose process has died counts as running until its lock expires. If the backend is not a
// [locker.Inspector], it counts as running until the next run begins.
func (j Job) Status(ctx context.Context, client *locker.Client) (Status, error) {
	j = j.clone()
	store, err := j.store(client)
	if err != nil {
		return Status{}, err
	}
	var absent uint64 // the token of a run that was seen not to hold the lock
	for {
		rec, err := store.ReadRecord(ctx, j.Key)
		if err != nil {
			return Status{}, err
		}
		s, err := decode(rec)
		if err != nil {
			return Status{}, j.fail(err)
		}
		if s.Last.Outcome != Running && !s.Last.Unfinished() {
			return s.status(false), nil
		}
		holding, err := client.Inspect(ctx, j.Key)
		switch {
		case errors.Is(err, errors.ErrUnsupported):
			return s.status(s.Last.Outcome == Running), nil
		case err != nil:
			return Status{}, err
		case s.Last.Outcome == Running && holding.Token == s.Last.Token:
			return s.status(true), nil
		case s.Last.Outcome == Running && s.Last.Token != absent:
			absent = s.Last.Token // it may have ended normally since the read
			continue
		}
		s.markVanished()
		claimedByHolder := holding.Token == rec.Token
		recoveringUnderNewLock := rec.Token != s.LastFailure.Token && !s.Recovered
		return s.status(claimedByHolder && (s.Recovering || recoveringUnderNewLock)), nil
	}
}

func (s state) status(running bool) Status {
	now := time.Now()
	future := cmp.Or(futureRun(now, s.Last, s.LastSuccess), s.blockedSchedule(now))
	return Status{
		Running: running, Last: s.Last, LastSuccess: s.LastSuccess, LastFailure: s.LastFailure,
		Failures: s.Failures, Checkpoint: s.checkpoint, Err: future,
		NewestSuccess: s.newestSuccess(), Unfinished: s.unfinishedPeriods(), Missed: s.Missed,
	}
}
