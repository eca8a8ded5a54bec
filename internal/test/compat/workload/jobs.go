package workload

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"
	_ "time/tzdata" // the host may have no zones

	"github.com/locker/locker"
	"github.com/locker/locker/job"
)

const day = 24 * time.Hour

// A schedule starts a periodic job often enough to lose no period.
type schedule struct {
	period, startEvery time.Duration
	periods            int
	zoned              bool          // the job names the host's time zone
	minHold            time.Duration // of its lock
	flaky              bool          // every other run fails
}

func jobCells() (cells []cell) {
	for _, kind := range []serverKind{memory, polling} {
		for _, zone := range []string{"UTC", "America/New_York"} {
			for name, s := range map[string]schedule{
				"daily":                    {period: day, startEvery: day, periods: 20},
				"daily,every=10m":          {period: day, startEvery: 10 * time.Minute, periods: 10},
				"daily,every=1h,zoned":     {period: day, startEvery: time.Hour, periods: 10, zoned: true},
				"daily,every=1h,flaky":     {period: day, startEvery: time.Hour, periods: 10, flaky: true},
				"weekly,every=1h":          {period: 7 * day, startEvery: time.Hour, periods: 3},
				"hourly,every=30s":         {period: time.Hour, startEvery: 30 * time.Second, periods: 6},
				"hourly,every=1m,min-hold": {period: time.Hour, startEvery: time.Minute, periods: 6, minHold: 150 * time.Second},
			} {
				cells = append(cells, cell{fmt.Sprintf("job/%s/%s/%s", kind.name, name, zone), func(t *testing.T) *process {
					return s.run(t, kind.new(), zone)
				}})
			}
		}
	}
	return cells
}

// run plays the schedule on a host in the zone, from the Monday before New York's clocks change.
func (s schedule) run(t *testing.T, server server, zone string) *process {
	local, err := time.LoadLocation(zone)
	if err != nil {
		t.Fatal(err)
	}
	saved := time.Local
	time.Local = local
	t.Cleanup(func() { time.Local = saved })

	runs := 0
	j := job.Job{Key: key, Every: s.period, Work: func(context.Context, *job.Run) error {
		runs++
		if s.flaky && runs%2 == 1 {
			return errors.New("the work failed")
		}
		return nil
	}}
	if s.zoned {
		j.Location = local
	}
	if s.minHold > 0 {
		j.Options = []locker.Option{locker.WithMinHold(s.minHold)}
	}
	next := time.Date(2027, time.March, 8, 0, 0, 1, 0, time.UTC)
	p := start(t, server, locker.WithNoWait())
	for range s.periods * int(s.period/s.startEvery) {
		time.Sleep(time.Until(next))
		p.countCall(j.Do(t.Context(), p.client))
		next = next.Add(s.startEvery)
	}
	return p
}
