package job_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/job"
)

func TestWorkNeedsARecordedStart(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		n := newTenure(s)
		n.stallAfter(0)
		err := n.call(job.Job{Work: func(context.Context, *job.Run) error {
			t.Error("the work ran")
			return nil
		}})
		equal(t, "failed", err != nil, true)
	})
}

func TestEachUnfinishedRunIsRecovered(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		recovered := func(what string) {
			t.Helper()
			recovery, _ := s.next()
			equal(t, "recovered after "+what, recovery != nil, true)
		}
		s.do(job.Job{Work: s.die}, locker.ErrLost)
		recovered("a death")

		s.do(job.Job{Work: func(context.Context, *job.Run) error { s.store.Expire(key); return nil }}, locker.ErrLost)
		recovered("a loss")

		func() {
			defer func() { _ = recover() }()
			s.do(job.Job{Work: func(context.Context, *job.Run) error { panic("boom") }}, nil)
		}()
		recovered("a panic")

		s.do(job.Job{Period: "2", Work: fail}, errWork)
		s.do(job.Job{Period: "1", Work: fail, Recover: succeed}, job.ErrSuperseded)
		s.do(job.Job{Period: "2", Work: fail}, errWork)
		recovered("a second failure")
	})
}

func TestBackfillKeepsALaterSuccess(t *testing.T) {
	onSite(t, func(_ *testing.T, s *site) {
		s.do(job.Job{Period: "2", Work: succeed}, nil)
		s.do(job.Job{Period: "1", Force: true, Work: succeed}, nil)
		s.do(job.Job{Period: "2", Work: fail}, job.ErrSucceeded)
	})
}

// forDay returns the run of a daily job for the day that is so many days from now.
func forDay(days int, work step) job.Job {
	return job.Job{Every: day, At: time.Now().AddDate(0, 0, days), Work: work}
}

func forced(j job.Job) job.Job {
	j.Force = true
	return j
}

func TestBackfillKeepsASuccessAhead(t *testing.T) {
	for _, c := range []struct {
		scheduled, byForce []int // the days that succeed
		backfill           int
	}{
		{scheduled: []int{0, 1}, backfill: -5},
		{scheduled: []int{-3, 1}, backfill: -1},
		{scheduled: []int{30}, backfill: -5},
		{scheduled: []int{28, 30}, backfill: 29},
		{scheduled: []int{1, 2, 3}, backfill: 1},
		{byForce: []int{1}, backfill: -5},
		{scheduled: []int{0}, byForce: []int{3, 4}, backfill: -5},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			onSite(t, func(_ *testing.T, s *site) {
				for _, n := range c.scheduled {
					s.do(forDay(n, succeed), nil)
				}
				for _, n := range c.byForce {
					s.do(forced(forDay(n, succeed)), nil)
				}
				s.do(forced(forDay(c.backfill, succeed)), nil)
				for _, n := range append(c.scheduled, c.byForce...) {
					s.do(forDay(n, fail), job.ErrSucceeded)
				}
			})
		})
	}
}

func TestDoLockedRefusesAnotherKeysLock(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		client := newHost(t, s.store, "leader").client
		j := job.Job{Key: key, Work: func(context.Context, *job.Run) error {
			t.Error("the work ran")
			return nil
		}}
		err := client.Do(t.Context(), "another key", func(ctx context.Context, lock *locker.Lock) error {
			return j.DoLocked(ctx, client, lock)
		})
		contains(t, fmt.Sprint(err), "not the lock on the job's key")
		equal(t, "outcome", s.status().Last.Outcome, "")
	})
}

// A backfill's success keeps a newer period's checkpoint, and does not read it again.
func TestFailedSaveIsNotStoredLater(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Period: "2", Work: saving("half", fail)}, errWork)
		s.do(job.Job{Period: "1", Force: true, Work: func(ctx context.Context, run *job.Run) error {
			s.host.intercept = func(func() error) error { return errWork }
			equal(t, "Save", run.Save(ctx, []byte("refused")), errWork)
			s.host.intercept = nil
			return nil
		}}, nil)
		equal(t, "checkpoint", string(s.status().Checkpoint), "half")
	})
}
