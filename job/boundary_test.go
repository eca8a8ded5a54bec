package job_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

func TestEarlyStartWaitsForItsPeriod(t *testing.T) {
	berlin := zone(t, "Europe/Berlin")
	for _, j := range []job.Job{
		{Every: time.Minute}, {Every: time.Hour}, {Every: day, Location: berlin}, {Every: day, Offset: 2 * time.Hour}, {Months: 1},
	} {
		onSite(t, func(t *testing.T, s *site) {
			for i := range 30 {
				begin := time.Date(2027, time.Month(3+i*j.Months), 15+i*int(j.Every/day), 0, 0, 0, 0, time.UTC).Add(time.Duration(i) * (j.Every % day))
				want, err := j.PeriodAt(begin.Add(j.Offset))
				servertest.Must(t, err)
				begin, err = time.Parse(time.RFC3339, want)
				servertest.Must(t, err)
				begin = begin.Add(j.Offset)
				time.Sleep(time.Until(begin) - []time.Duration{0, time.Second, 5 * time.Second}[i%3])
				j.Work = func(_ context.Context, run *job.Run) error {
					equal(t, "period", run.Period, want)
					equal(t, "time since its start", time.Since(begin), 0)
					return nil
				}
				equal(t, "log", s.warning(j, nil), "")
				s.do(j, job.ErrSucceeded) // a host that is on time
			}
		})
	}
}

func TestPeriodOfACallNearTheBoundary(t *testing.T) {
	// Each call has its day and time, and the day that it runs, with "!" if the work fails. A skip has "-".
	for name, calls := range map[string][]string{
		"after a slow start":     {"01 00:03:00 01", "01 23:59:59 02"},
		"after a failure":        {"01 00:00:00 01!", "01 23:59:59 02"},
		"after a retry":          {"01 00:00:00 01!", "01 09:00:00 01", "01 23:59:59 02"},
		"after a weekend":        {"01 00:00:00 01", "03 23:59:59 04", "04 00:00:00 -"},
		"a minute is too early":  {"01 00:00:00 01", "01 23:59:00 -"},
		"at the end of each day": {"01 23:59:05 01", "01 23:59:45 -", "02 23:59:45 02"},
		"after a run by hand":    {"01 09:00:00 01", "01 23:59:45 -", "02 23:59:45 02"},
		"after an old failure":   {"01 00:00:00 01!", "02 12:00:00 02", "03 23:59:45 03"},
	} {
		t.Run(name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				for _, call := range calls {
					due, err := time.Parse(time.DateTime, "2027-01-"+call[:11])
					servertest.Must(t, err)
					time.Sleep(time.Until(due))
					date, fails := strings.CutSuffix(call[12:], "!")
					var want error
					switch {
					case fails:
						want = errWork
					case date == "-":
						want = job.ErrSucceeded
					}
					equal(t, "log", s.warning(job.Job{Every: day, Work: func(_ context.Context, run *job.Run) error {
						equal(t, "date of the call at "+call[:11], run.Period[8:10], date)
						return want
					}}, want), "")
				}
			})
		})
	}
}

func TestNamedOrForcedPeriodDoesNotMove(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		lastSecond := time.Now().Add(day - time.Second)
		named := job.Job{Every: day, At: lastSecond, Work: fail}
		s.do(job.Job{Every: day, Work: succeed}, nil)
		s.do(named, job.ErrSucceeded)
		time.Sleep(time.Until(lastSecond))
		s.do(job.Job{Every: day, Force: true, Work: fail}, errWork)
		equal(t, "wait of a forced run", time.Since(lastSecond), 0)
	})
	onSite(t, func(_ *testing.T, s *site) {
		lastSecond := time.Now().Add(day - time.Second)
		s.do(job.Job{Every: day, Work: succeed}, nil)
		time.Sleep(day + time.Hour)
		s.do(job.Job{Every: day, At: lastSecond, Work: fail}, job.ErrSucceeded)
	})
}

func TestEarlyWaiterTakesOver(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Every: day, Work: succeed}, nil)
		time.Sleep(day - 2*time.Second)
		first := newHost(t, s.store, "first")
		dying := job.Job{Key: key, Every: day, Work: func(ctx context.Context, _ *job.Run) error {
			time.Sleep(30 * time.Minute)
			return first.die(ctx)
		}}
		died := make(chan error)
		go func() { died <- dying.Do(t.Context(), first.client) }()
		time.Sleep(time.Second)
		s.do(job.Job{Every: day, Work: succeed}, nil)
		equal(t, "the first has lost its lock", errors.Is(<-died, locker.ErrLost), true)
		equal(t, "period", s.status().LastSuccess.Period, "2000-01-02T00:00:00Z")
	})
}

func TestCanceledWaitIsNoSilentSkip(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		daily := job.Job{Key: key, Every: day, Work: succeed}
		s.do(daily, nil)
		time.Sleep(day - 10*time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		equal(t, "Do", daily.Do(ctx, s.host.client), context.DeadlineExceeded)
	})
}
