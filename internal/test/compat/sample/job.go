package sample

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/job"
)

// The release ran a daily job for these days of December 2026:
//
//	1, 2  succeeded
//	1     succeeded again as a backfill, from format 5 on
//	3     failed
//	5     saved a checkpoint and failed; another call recovered it, and was canceled before its work
const (
	checkpoint = "page 7"
	failure    = "disk full"
)

func midnight(day int) time.Time { return time.Date(2026, time.December, day, 0, 0, 0, 0, time.UTC) }

func period(day int) string { return midnight(day).Format(time.RFC3339) }

func (s Sample) checkJob(t *testing.T, client *locker.Client) {
	s.checkFence(t, client)
	s.checkStatus(t, client)
	s.checkSkips(t, client)

	j := job.Job{Key: key, Period: period(5)}
	j.Recover = func(context.Context, *job.Run) error { return errors.New("the run is recovered twice") }
	j.Work = func(_ context.Context, run *job.Run) error {
		if string(run.Resume) != checkpoint || run.LastPeriod != period(2) {
			t.Errorf("the run resumes from %q after the success of %s", run.Resume, run.LastPeriod)
		}
		wantAttempt(t, "Previous", run.Previous, job.Failed, period(5))
		return nil
	}
	must(t, j.Do(t.Context(), client))
}

// checkFence checks the record's token and sequence number. The recovery wrote once.
func (s Sample) checkFence(t *testing.T, client *locker.Client) {
	records, ok := locker.As[locker.RecordStore](client.Locker())
	if !ok {
		t.Fatal("the backend keeps no records")
	}
	rec, err := records.ReadRecord(t.Context(), key)
	must(t, err)
	if rec.Token != s.token || rec.Seq != 1 {
		t.Errorf("the record has token %d and sequence number %d, want %d and 1", rec.Token, rec.Seq, s.token)
	}
}

func (s Sample) checkStatus(t *testing.T, client *locker.Client) {
	status, err := job.Job{Key: key}.Status(t.Context(), client)
	must(t, err)
	lastSuccess, unfinished, missed := period(2), []string{period(5)}, []string(nil)
	hasBackfill := s.format >= 5
	if hasBackfill {
		lastSuccess, unfinished, missed = period(1), []string{period(3), period(5)}, []string{period(4)}
	}
	wantAttempt(t, "Last", status.Last, job.Failed, period(5))
	wantAttempt(t, "LastFailure", status.LastFailure, job.Failed, period(5))
	wantAttempt(t, "LastSuccess", status.LastSuccess, job.Succeeded, lastSuccess)
	if status.Last.Error != failure {
		t.Errorf("Last = %+v, want the error %q", status.Last, failure)
	}
	if status.Failures != 2 || string(status.Checkpoint) != checkpoint {
		t.Errorf("got %d failures and the checkpoint %q, want 2 and %q", status.Failures, status.Checkpoint, checkpoint)
	}
	if !slices.Equal(status.Unfinished, unfinished) || !slices.Equal(status.Missed, missed) {
		t.Errorf("Unfinished = %q and Missed = %q, want %q and %q", status.Unfinished, status.Missed, unfinished, missed)
	}
	if newest := status.NewestSuccess; newest.IsZero() || newest.Before(status.LastSuccess.Ended) != hasBackfill {
		t.Errorf("NewestSuccess = %v, with LastSuccess = %+v", newest, status.LastSuccess)
	}
}

// checkSkips checks the part of the record that keeps a period from running.
func (s Sample) checkSkips(t *testing.T, client *locker.Client) {
	wantSkip := func(j job.Job, want error) {
		t.Helper()
		j.Key = key
		j.Work = func(context.Context, *job.Run) error { return errors.New("the work ran") }
		if err := j.Do(t.Context(), client); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
	wantSkip(job.Job{Period: period(2)}, job.ErrSucceeded)
	wantSkip(job.Job{Period: period(4)}, job.ErrSuperseded)
	if s.format >= 4 { // the record has earlier successes, and the length of their periods
		wantSkip(job.Job{Period: period(1)}, job.ErrSucceeded)
		wantSkip(job.Job{Every: time.Hour, At: midnight(2)}, job.ErrSuperseded)
	}
}

// checkSmallJob checks the record of one success, which a backend that splits records keeps in one piece.
func (s Sample) checkSmallJob(t *testing.T, client *locker.Client) {
	status, err := job.Job{Key: key}.Status(t.Context(), client)
	must(t, err)
	wantAttempt(t, "Last", status.Last, job.Succeeded, "1")
	wantAttempt(t, "LastSuccess", status.LastSuccess, job.Succeeded, "1")
}

func wantAttempt(t *testing.T, name string, a job.Attempt, outcome job.Outcome, period string) {
	t.Helper()
	complete := a.Token != 0 && a.ID == strconv.FormatUint(a.Token, 10) && !a.Started.IsZero() && !a.Ended.IsZero()
	if !complete || a.Holder != holder || a.Outcome != outcome || a.Period != period {
		t.Errorf("%s = %+v, want a complete run of %q that %s for %s", name, a, holder, outcome, period)
	}
}
