package job_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// Every fifth turn fails with all its retries. Every other time, one more retry comes too late.
func TestYearOfLateRetries(t *testing.T) {
	servertest.Long(t)
	berlin := zone(t, "Europe/Berlin")
	job.SetHostZone(t, berlin)
	for _, tc := range []struct {
		name               string
		job                job.Job
		days, hour, minute int           // the schedule
		retry, late        time.Duration // after the scheduled time
	}{
		{"with an offset", job.Job{Every: day, Location: berlin, Offset: -time.Hour}, 1, 0, 0, 8 * time.Hour, 23*time.Hour + 10*time.Minute},
		{"next morning", job.Job{Every: day, Location: berlin}, 1, 22, 0, time.Hour, 11 * time.Hour},
		{"forced, in UTC", job.Job{Every: day, Location: time.UTC, Force: true}, 1, 22, 0, time.Hour, 11 * time.Hour},
		{"restarts", job.Job{Every: day, Location: berlin, Offset: time.Hour}, 1, 23, 59, time.Hour, 90 * time.Minute},
		{"Sundays", job.Job{Every: 7 * day, Location: berlin, Offset: -time.Hour}, 7, 0, 0, time.Hour, 33 * time.Hour},
	} {
		t.Run(tc.name, func(t *testing.T) {
			onSite(t, func(t *testing.T, s *site) {
				for turn := 0; turn*tc.days < 365; turn++ {
					call := func(after time.Duration, work step, want error) string {
						time.Sleep(time.Until(time.Date(2027, 1, 3+turn*tc.days, tc.hour, tc.minute+int(after.Minutes()), 0, 0, berlin)))
						tc.job.Work = work
						return s.warning(tc.job, want)
					}
					if turn%5 != 0 {
						equal(t, "log of a run on time", call(0, succeed, nil), "")
						continue
					}
					equal(t, "log of the failures", call(0, fail, errWork)+call(tc.retry, fail, errWork), "")
					if turn%10 == 0 {
						failed := s.status().Last.Period
						contains(t, call(tc.late, succeed, nil), "--period "+failed+" --force")
						turn++ // the retry has taken it
					}
				}
			})
		})
	}
}

func TestYearOfFailuresOnTimeIsSilent(t *testing.T) {
	berlin := zone(t, "Europe/Berlin")
	job.SetHostZone(t, berlin)
	for _, location := range []*time.Location{time.UTC, berlin} {
		onSite(t, func(t *testing.T, s *site) {
			for n := range 365 {
				due := time.Date(2027, 1, 1+n, 22, n%4, 0, 0, berlin)
				if due.Weekday() != time.Saturday && due.Weekday() != time.Sunday {
					time.Sleep(time.Until(due))
					equal(t, "log", s.warning(job.Job{Every: day, Location: location, Work: fail}, errWork), "")
				}
			}
			equal(t, "unfinished periods", len(s.status().Unfinished), 10)
			equal(t, "missed periods", len(s.status().Missed), 10)
		})
	}
}

func TestStatusListsGapsUntilTheyAreBackfilled(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		first := time.Now()
		run := func(n int, work step, want error) string {
			at := first.Add(time.Duration(n-1) * day)
			time.Sleep(time.Until(at))
			s.do(job.Job{Every: day, Offset: -time.Hour, At: at, Force: true, Work: work}, want)
			status := s.status()
			text := fmt.Sprint(status.Unfinished, status.Missed, status.NewestSuccess.Day())
			return strings.NewReplacer(first.UTC().Format("2006-01-")+"0", "", "T00:00:00Z", "").Replace(text)
		}
		equal(t, "after a success", run(1, succeed, nil), "[] [] 1")
		equal(t, "after a failure", run(2, fail, errWork), "[2] [] 1")
		equal(t, "after a pause", run(5, fail, errWork), "[2 5] [3 4] 1")
		equal(t, "after a failed backfill", run(3, fail, errWork), "[2 3 5] [4] 1")
		equal(t, "after a backfill", run(4, succeed, nil), "[2 3 5] [] 1")
		equal(t, "after another", run(2, succeed, nil), "[3 5] [] 1")
		equal(t, "after a retry", run(5, succeed, nil), "[3] [] 5")
	})
}

func TestChangedPeriodLeavesNoGaps(t *testing.T) {
	for _, changed := range []job.Job{{Every: time.Hour}, {Every: 7 * day}, {Every: day, Location: zone(t, "America/New_York")}} {
		onSite(t, func(t *testing.T, s *site) {
			s.do(job.Job{Every: day, Work: succeed}, nil)
			time.Sleep(30 * time.Hour)
			changed.Work, changed.Force = succeed, true
			s.do(changed, nil)
			equal(t, "missed periods", len(s.status().Missed), 0)
			equal(t, "age of the newest success", time.Since(s.status().NewestSuccess), 0)
		})
	}
}

func TestForcedNamesInNoOrderAreNoBackfills(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Period: "ff01", Force: true, Work: fail}, errWork)
		s.do(job.Job{Period: "ab02", Force: true, Work: succeed}, nil)
		equal(t, "age of the newest success", time.Since(s.status().NewestSuccess), 0)
	})
}
