package job_test

import (
	"errors"
	"testing"
	"time"

	"github.com/locker/locker/job"
)

func TestStatusFailsOnceAMistypedDateHasRefusedARun(t *testing.T) {
	for _, ahead := range []time.Duration{day, 2 * day, 5 * day, 13 * day} {
		onSite(t, func(t *testing.T, s *site) {
			daily := job.Job{Every: day, Work: succeed}
			s.do(job.Job{Every: day, At: time.Now().Add(ahead), Work: succeed}, nil)
			equal(t, "Err of what may be a schedule that works ahead", s.status().Err, nil)
			s.do(job.Job{Every: day, At: time.Now().Add(-3 * day), Work: fail}, job.ErrFuture)
			equal(t, "Err after a refused backfill", s.status().Err, nil)

			for range ahead / day {
				s.do(daily, job.ErrFuture)
				equal(t, "ErrFuture while runs are refused", errors.Is(s.status().Err, job.ErrFuture), true)
				time.Sleep(day)
			}
			s.do(daily, job.ErrSucceeded)
			equal(t, "Err once the date has come", s.status().Err, nil)
			time.Sleep(day)
			equal(t, "log of the next run", s.warning(daily, nil), "")
		})
	}
}

func TestSchedulesThatWorkAheadStayHealthy(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		for range 21 {
			next := time.Now().UTC().Add(day)
			for next.Weekday() == time.Saturday || next.Weekday() == time.Sunday {
				next = next.Add(day)
			}
			want := job.ErrSucceeded
			if s.status().Last.Period != next.Format(time.RFC3339) {
				want = nil
			}
			s.do(job.Job{Every: day, At: next, Work: succeed}, want)
			equal(t, "Err of a job for the next business day", s.status().Err, nil)
			time.Sleep(day)
		}
	})
	onSite(t, func(t *testing.T, s *site) {
		early := job.Job{Every: day, Offset: -12 * time.Hour, Work: succeed}
		time.Sleep(13 * time.Hour)
		s.do(early, nil)
		time.Sleep(5 * time.Hour)
		s.do(early, job.ErrSucceeded)
		equal(t, "Err of a job whose offset works ahead", s.status().Err, nil)
	})
}
