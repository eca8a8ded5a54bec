package job_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// advice is a logged warning.
type advice struct{ Msg, Schedule, Flags, Check string }

// follower is an operator who starts a job without a zone, and does what its warnings say.
type follower struct {
	*site
	job    job.Job
	client *locker.Client
	log    bytes.Buffer
	dates  map[string]int // counts the runs by the date in their period's name
	given  []advice
}

func newFollower(s *site, j job.Job) *follower {
	f := &follower{site: s, job: j, client: newHost(s.t, s.store, "host").client, dates: map[string]int{}}
	f.job.Key = key
	f.job.Options = []locker.Option{locker.WithLogger(slog.New(slog.NewJSONHandler(&f.log, nil)))}
	f.job.Work = func(_ context.Context, run *job.Run) error {
		f.dates[run.Period[:len(time.DateOnly)]]++
		return nil
	}
	return f
}

func (f *follower) start(at time.Time) {
	time.Sleep(time.Until(at))
	if err := f.job.Do(f.t.Context(), f.client); !errors.Is(err, job.ErrSucceeded) {
		servertest.Must(f.t, err)
	}
	if f.log.Len() == 0 {
		return
	}
	var a advice
	servertest.Must(f.t, json.Unmarshal(f.log.Bytes(), &a))
	f.log.Reset()
	f.given = append(f.given, a)
	if a.Flags != "" {
		servertest.Must(f.t, f.withFlags(a.Flags).Do(f.t.Context(), f.client))
	}
	f.job = f.withFlags(a.Schedule)
}

// withFlags returns the job as "locker run" would change it.
func (f *follower) withFlags(flags string) job.Job {
	j, words := f.job, strings.Fields(flags)
	for i, word := range words {
		switch word {
		case "--time-zone":
			j.Location = zone(f.t, words[i+1])
		case "--period":
			named, err := time.Parse(time.RFC3339, words[i+1])
			servertest.Must(f.t, err)
			j.At = named.Add(j.Offset)
		case "--force":
			j.Force = true
		}
	}
	return j
}

// adviceZones have clocks that change: east and west, north and south, by half an hour and at midnight.
var adviceZones = []string{
	"Europe/Berlin", "America/New_York", "Australia/Lord_Howe", "America/Santiago", "Asia/Beirut",
	"Europe/London", "Atlantic/Azores", "America/St_Johns", "America/Havana", "America/Nuuk", "Africa/Cairo",
	"Australia/Adelaide", "Pacific/Auckland", "Pacific/Chatham",
}

// Each schedule starts at a time of day that the change of the clocks moves across a boundary in UTC.
func TestZoneAdviceGivesEachDateOneRun(t *testing.T) {
	zones, beforeBoundary := adviceZones, []time.Duration{time.Minute, 15 * time.Minute, 29 * time.Minute}
	if !servertest.RunsLong(t) {
		zones = zones[:3]
	}
	for i, name := range zones {
		local := zone(t, name)
		for k, j := range []job.Job{{Every: day}, {Every: day, Offset: -time.Hour}, {Every: 7 * day}, {Months: 1}} {
			before := beforeBoundary[(i+k)%len(beforeBoundary)]
			t.Run(fmt.Sprint(name, " ", j.Every, " ", j.Months, " ", j.Offset, " ", before), func(t *testing.T) {
				job.SetHostZone(t, local)
				onSite(t, func(_ *testing.T, s *site) { followForAYear(s, j, local, before) })
			})
		}
	}
}

// followForAYear starts a job once a period. In summer, that is shortly before the period's end in UTC.
func followForAYear(s *site, j job.Job, local *time.Location, beforeBoundary time.Duration) {
	t := s.t
	winter, summer := time.Date(2027, 2, 1, 0, 0, 0, 0, time.UTC), time.Date(2027, 7, 1, 0, 0, 0, 0, time.UTC)
	if winter.In(local).IsDST() {
		winter, summer = time.Date(2027, 7, 1, 0, 0, 0, 0, time.UTC), winter
	}
	_, offset := summer.In(local).Zone()
	name, err := j.PeriodAt(winter.Add(12 * time.Hour))
	servertest.Must(t, err)
	first, err := time.Parse(time.RFC3339, name)
	servertest.Must(t, err)
	next := func(date time.Time) time.Time { return date.AddDate(0, j.Months, int(j.Every/day)) }

	f := newFollower(s, j)
	date := first
	for ; date.Before(first.AddDate(1, 0, 0)); date = next(date) {
		clock := date.Add(j.Offset - beforeBoundary + time.Duration(offset)*time.Second)
		f.start(time.Date(clock.Year(), clock.Month(), clock.Day(), clock.Hour(), clock.Minute(), 0, 0, local))
	}
	if len(f.given) != 1 || f.given[0].Schedule == "" {
		t.Fatalf("got %q, want one warning with flags for the schedule", f.given)
	}
	for d := first; next(d).Before(date); d = next(d) { // west of UTC, the last one has yet to begin
		if runs := f.dates[d.Format(time.DateOnly)]; runs != 1 {
			t.Errorf("%s had %d runs after %q", d.Format(time.DateOnly), runs, f.given)
		}
	}
	equal(t, "missed periods", len(s.status().Missed), 0)
}

func TestZoneAdviceNamesDatesWhereNoFlagsHelp(t *testing.T) {
	for _, tc := range []struct {
		name, zone string
		every      time.Duration
		starts     []string // on the host's clock; the second is skipped
		check      string
	}{
		{"a weekend follows", "Africa/Cairo", day, []string{"04-29 02:30", "04-30 02:30", "05-03 02:30"}, "2027-04-29 to 2027-05-03"},
		{"the zone would repeat a date", "America/New_York", day, []string{"07-02 21:00", "07-03 10:00", "07-04 21:00"}, "2027-07-03 to 2027-07-05"},
		{"twice a day", "Europe/Berlin", day / 2, []string{"03-28 01:30", "03-28 13:30", "03-29 01:30"}, "2027-03-28 to 2027-03-29"},
		{"every 6 hours", "Europe/Berlin", day / 4, []string{"03-28 01:30", "03-28 07:30", "03-28 13:30"}, "2027-03-28"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			local := zone(t, tc.zone)
			job.SetHostZone(t, local)
			onSite(t, func(t *testing.T, s *site) {
				f := newFollower(s, job.Job{Every: tc.every})
				for _, clock := range tc.starts {
					due, err := time.ParseInLocation("2006-01-02 15:04", "2027-"+clock, local)
					servertest.Must(t, err)
					f.start(due)
				}
				if len(f.given) != 1 || f.given[0] != (advice{Msg: f.given[0].Msg, Check: tc.check}) {
					t.Errorf("got %q, want no flags and the dates %s", f.given, tc.check)
				}
			})
		})
	}
}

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
	job.SetHostZone(t, zone(t, "America/New_York"))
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
		time.Sleep(5 * time.Hour) // into the next period of the host's zone
		s.do(early, job.ErrSucceeded)
		equal(t, "Err of a job whose offset works ahead", s.status().Err, nil)
	})
}
