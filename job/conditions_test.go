package job_test

import (
	"context"
	"testing"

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
