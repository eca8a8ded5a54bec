package job_test

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

func TestRefusalIgnoresAFailedNote(t *testing.T) {
	onSite(t, func(t *testing.T, s *site) {
		daily := job.Job{Key: key, Every: day, Work: succeed}
		s.do(job.Job{Every: day, At: time.Now().Add(3 * day), Work: succeed}, nil)
		writes := 0
		s.host.intercept = func(func() error) error { writes++; return locker.ErrUnavailable }
		equal(t, "refused", errors.Is(daily.Do(t.Context(), s.host.client), job.ErrFuture), true)
		equal(t, "writes", writes, 1)
	})
}

func TestChangedPeriodWarnsOnlyWithoutASuccess(t *testing.T) {
	for _, changed := range []job.Job{{Every: 7 * day, Work: fail}, {Every: day, Location: zone(t, "Europe/Berlin"), Work: fail}} {
		onSite(t, func(t *testing.T, s *site) {
			s.do(job.Job{Every: day, Work: succeed}, nil)
			equal(t, "log after a success", s.warning(changed, job.ErrSuperseded), "")
			s.do(job.Job{Every: day, Force: true, Work: fail}, errWork)
			contains(t, s.warning(changed, job.ErrSuperseded), "may never have run")
			time.Sleep(day)
			s.do(job.Job{Every: day, Work: fail}, errWork)
			contains(t, s.warning(changed, job.ErrSuperseded), "may never have run")
		})
	}
}

// A process that knows only format 3 drops the list of successes whenever it runs the job.
func TestDroppedHistoryIsNoEvidence(t *testing.T) {
	const value = `{"version":1,"last_failure":{"outcome":"failed","period":"1"},"newest_period":"5","succeeded_period":"3"}` + "\n"
	onSite(t, func(t *testing.T, s *site) {
		records := s.store.Locker()
		_, err := records.ClaimRecord(t.Context(), key, 1)
		servertest.Must(t, err)
		servertest.Must(t, records.WriteRecord(t.Context(), locker.Record{Key: key, Token: 1, Value: []byte(value)}))
		for period, want := range map[string]bool{"1": true, "2": false, "4": true} {
			equal(t, "a warning for "+period, s.warning(job.Job{Period: period, Work: fail}, job.ErrSuperseded) != "", want)
		}
	})
}

// A routine is a schedule that loses no period.
type routine struct {
	name    string
	job     job.Job
	tick    time.Duration              // the time between starts
	fires   func(clock time.Time) bool // selects among the ticks; nil selects all
	days    int                        // how long it is played; 0 is a year
	zoned   bool                       // the job names the host's zone
	skews   []time.Duration            // the clock error of each further host
	minHold time.Duration
}

func hours(list ...int) func(time.Time) bool {
	return func(clock time.Time) bool { return slices.Contains(list, clock.Hour()) }
}

func routines() []routine {
	hourly, daily := job.Job{Every: time.Hour}, job.Job{Every: day}
	skews := []time.Duration{-2 * time.Second, 2 * time.Second}
	notSunday := func(clock time.Time) bool { return clock.Weekday() != time.Sunday }
	return []routine{
		{name: "daily, every 10 minutes", job: daily, tick: 10 * time.Minute, days: 3},
		{name: "daily, every 3 hours but on Sunday", job: daily, tick: 3 * time.Hour, fires: notSunday},
		{name: "daily, every 6 hours", job: daily, tick: time.Hour, fires: hours(0, 6, 12, 18), skews: skews},
		{name: "daily, every 12 hours", job: daily, tick: time.Hour, fires: hours(7, 19)},
		{name: "daily, with a minimum hold", job: daily, tick: 8 * time.Hour, skews: skews, minHold: 5 * time.Second},
		{name: "the recipe", job: daily, zoned: true, tick: time.Hour, fires: hours(0, 4, 8), skews: skews},
		{name: "midnight, with one early host", job: daily, zoned: true, tick: time.Hour, fires: hours(0, 4), skews: skews},
		{name: "twice a day, every 3 hours", job: job.Job{Every: day / 2}, tick: 3 * time.Hour},
		{name: "weekly, every 3 hours", job: job.Job{Every: 7 * day}, tick: 3 * time.Hour},
		{name: "monthly, every day", job: job.Job{Months: 1}, tick: time.Hour, fires: hours(1)},
		{name: "hourly, every 30 seconds in office hours", job: hourly, tick: 30 * time.Second, fires: hours(9, 10, 12), days: 1},
		{name: "hourly, every 10 minutes in office hours", job: hourly, tick: 10 * time.Minute, fires: hours(9, 10, 11), skews: skews, days: 3},
		{name: "hourly, every 77 seconds", job: hourly, tick: 77 * time.Second, days: 1},
	}
}

// Each routine is played in two of the zones. Only the long tier plays more than its first days.
func TestYearOfCorrectSchedulesIsSilent(t *testing.T) {
	zones := [][]string{{"America/New_York", "Atlantic/Azores"}, {"Europe/Berlin", "UTC"}, {"America/Chicago", "Australia/Lord_Howe"}}
	for i, r := range routines() {
		if !servertest.RunsLong(t) {
			r.days = min(cmp.Or(r.days, 3), 3)
		}
		for _, name := range zones[i%len(zones)] {
			t.Run(r.name+" in "+name, func(t *testing.T) {
				local := zone(t, name)
				job.SetHostZone(t, local)
				onSite(t, func(_ *testing.T, s *site) { r.play(s, local) })
			})
		}
	}
}

// play checks that no call logs anything, and that each period with a start runs once.
func (r routine) play(s *site, local *time.Location) {
	var log strings.Builder
	t, j, runs := s.t, r.job, map[string]int{}
	j.Key = key
	j.Work = func(_ context.Context, run *job.Run) error { runs[run.Period]++; return nil }
	j.Options = []locker.Option{locker.WithMinHold(r.minHold), locker.WithLogger(slog.New(slog.NewTextHandler(&log, nil)))}
	j.Location = time.UTC
	if r.zoned {
		j.Location = local
	}
	skews := append([]time.Duration{0}, r.skews...)
	slices.Sort(skews)
	var hosts []*host
	for _, skew := range skews {
		hosts = append(hosts, newHost(t, s.store, skew.String()))
	}
	first := time.Date(2027, 3, 13, 0, 0, 0, 0, local) // the day before the clocks change in the US
	last := first.AddDate(0, 0, cmp.Or(r.days, 365))
	for clock := first; clock.Before(last); clock = clock.Add(r.tick) {
		if r.fires != nil && !r.fires(clock) {
			continue
		}
		for i, h := range hosts {
			time.Sleep(time.Until(clock.Add(skews[i])))
			err := j.Do(t.Context(), h.client)
			if period, _ := j.PeriodAt(time.Now()); runs[period] != 1 { // an early call has waited for its period
				t.Fatalf("%s ran %d times: %v", period, runs[period], err)
			}
		}
	}
	if line, _, _ := strings.Cut(log.String(), "\n"); line != "" {
		t.Errorf("got %d warnings, the first: %s", strings.Count(log.String(), "\n"), line)
	}
}
