package job_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
	"github.com/locker/locker/membackend"
)

// A schedule is a crontab line and the job that it starts.
type schedule struct {
	name  string
	fires func(clock time.Time) bool // on the host's clock, which is checked every 30 minutes
	early time.Duration              // how long before that it fires
	job   job.Job
}

func at(hour, minute int) func(time.Time) bool {
	return func(clock time.Time) bool { return clock.Hour() == hour && clock.Minute() == minute }
}

// TestYearOfSchedules plays a year on three hosts with clock skew, start delays and kills. The jobs
// are configured as the manual says.
func TestYearOfSchedules(t *testing.T) {
	servertest.Long(t)
	berlin, newYork, midnight := zone(t, "Europe/Berlin"), zone(t, "America/New_York"), at(0, 0)
	for seed, s := range []schedule{
		{"hourly", func(c time.Time) bool { return c.Minute() == 0 }, 0, job.Job{Every: time.Hour, Location: berlin}},
		{"midnight", midnight, 0, job.Job{Every: day, Location: berlin}},
		{"23:59", midnight, time.Minute, job.Job{Every: day, Location: berlin, Offset: time.Hour}},
		{"01:30 in Berlin", at(1, 30), 0, job.Job{Every: day, Location: berlin}},
		{"19:30 in New York", at(19, 30), 0, job.Job{Every: day, Location: newYork}},
		{"weekly", func(c time.Time) bool { return midnight(c) && c.Weekday() == time.Monday }, 0, job.Job{Every: 7 * day, Location: berlin}},
		{"monthly", func(c time.Time) bool { return midnight(c) && c.Day() == 1 }, 0, job.Job{Months: 1, Location: berlin}},
	} {
		t.Run(s.name, func(t *testing.T) {
			y := playYear(t, s, s.job.Location, uint64(seed))
			t.Logf("%d periods succeeded once, %d were reported as failed, after %d kills", y.succeeded, y.reported, y.kills)
			if len(y.wrong) > 0 || y.succeeded < 8 || y.kills == 0 {
				t.Errorf("wrong: %q", y.wrong)
			}
		})
	}
}

// Without those settings, the same simulation loses periods.
func TestYearFindsLostPeriods(t *testing.T) {
	servertest.Long(t)
	berlin := zone(t, "Europe/Berlin")
	for _, s := range []schedule{
		{"no offset at 23:59", at(0, 0), time.Minute, job.Job{Every: day, Location: berlin}},
		{"the wrong zone", at(1, 30), 0, job.Job{Every: day, Location: time.UTC}},
	} {
		if y := playYear(t, s, berlin, 1); len(y.wrong) == 0 {
			t.Errorf("%s: every period ran once", s.name)
		}
	}
}

// year is the result of a simulation.
type year struct {
	succeeded, reported, kills int
	wrong                      []string // the ticks that had several successes, or none and no error
}

func playYear(t *testing.T, s schedule, hostZone *time.Location, seed uint64) (y year) {
	t.Helper()
	first := time.Date(2027, 1, 1, 0, 0, 0, 0, hostZone)
	last := first.AddDate(1, 0, 0)
	long := servertest.RunsLong(t)
	faketime.Test(t, func(t *testing.T) {
		dice, store := rand.New(rand.NewPCG(seed, 0)), membackend.NewStore()
		hosts := []*host{newHost(t, store, "a"), newHost(t, store, "b"), newHost(t, store, "c")}
		for clock := first; clock.Before(last); clock = clock.Add(30 * time.Minute) {
			// Below the long tier, an hourly schedule is played only around the clock changes.
			quiet := !long && s.job.Every == time.Hour && (clock.Day() < 25 || clock.Month() != time.March && clock.Month() != time.October)
			if s.fires(clock) && !quiet {
				y.playTick(t, s.job, clock.Add(-s.early), hosts, dice)
			}
		}
	})
	return y
}

// playTick starts the job on all hosts, and judges the results.
func (y *year) playTick(t *testing.T, j job.Job, due time.Time, hosts []*host, dice *rand.Rand) {
	upTo := func(d time.Duration) time.Duration { return time.Duration(dice.Int64N(int64(d))) }
	results, killed := make([]error, len(hosts)), make([]bool, len(hosts))
	var runs sync.WaitGroup
	for i, h := range hosts {
		// The scheduler's clock and the job's differ by up to 2 s, and some starts are slow.
		skew, delay := upTo(4*time.Second)-2*time.Second, time.Duration(0)
		if dice.IntN(2) == 0 {
			delay = upTo(3 * time.Minute)
		}
		fate, length := dice.IntN(5), upTo(10*time.Second)
		j := j
		j.Key, j.At, j.Options = key, due.Add(delay+skew), []locker.Option{locker.WithWait(5 * time.Minute)}
		j.Work = func(ctx context.Context, _ *job.Run) error {
			time.Sleep(length)
			switch fate {
			case 0:
				killed[i] = true
				return h.die(ctx)
			case 1:
				return errWork
			}
			return nil
		}
		runs.Go(func() {
			time.Sleep(time.Until(due.Add(delay)))
			results[i] = j.Do(t.Context(), h.client)
			h.down.Store(false)
		})
	}
	runs.Wait()

	successes, silent := 0, 0
	for i, err := range results {
		switch {
		case err == nil:
			successes++
		case errors.Is(err, job.ErrSucceeded):
			silent++
		case killed[i]:
			y.kills++
		}
	}
	switch {
	case successes == 1:
		y.succeeded++
	case successes == 0 && silent == 0:
		y.reported++
	default:
		y.wrong = append(y.wrong, fmt.Sprint(due, results))
	}
}
