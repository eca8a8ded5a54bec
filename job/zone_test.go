package job_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker/job"
)

func TestHostOutsideUTCNeedsAZone(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "Europe/London", "Atlantic/Azores", "Asia/Tokyo"} {
		job.SetHostZone(t, zone(t, name))
		for _, j := range []job.Job{{Every: 2 * time.Hour}, {Every: day}, {Every: day, Force: true}, {Months: 1}} {
			onSite(t, func(t *testing.T, s *site) {
				j.Key, j.Work = key, succeed
				err := fmt.Sprint(j.Do(t.Context(), newHost(t, s.store, "host").client))
				contains(t, err, "Job.Location")
				contains(t, err, "--time-zone "+name)
				equal(t, "outcome", s.status().Last.Outcome, "")
				j.Location = zone(t, name)
				s.do(j, nil)
			})
		}
	}
}

func TestJobsThatNeedNoZone(t *testing.T) {
	for name, jobs := range map[string][]job.Job{
		"Europe/Berlin":      {{}, {Period: "1"}, {Every: time.Hour}},
		"Etc/UTC":            {{Every: day}},
		"Atlantic/Reykjavik": {{Months: 1}},
	} {
		job.SetHostZone(t, zone(t, name))
		for _, j := range jobs {
			j.Work = succeed
			onSite(t, func(_ *testing.T, s *site) { s.do(j, nil) })
		}
	}
}

func TestUTCKeepsThePeriodsOfAJobWithoutAZone(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		s.do(job.Job{Every: day, Work: succeed}, nil)
		job.SetHostZone(t, zone(t, "America/New_York"))
		s.do(job.Job{Every: day, Location: time.UTC, Work: fail}, job.ErrSucceeded)
	})
}
