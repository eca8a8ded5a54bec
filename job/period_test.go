package job

import (
	"testing"
	"time"
	_ "time/tzdata"
)

func TestPeriodNames(t *testing.T) {
	const day = 24 * time.Hour
	for _, tc := range []struct {
		zone      string
		every     time.Duration
		now, want string
	}{
		{"UTC", day, "2026-12-25T23:59:59Z", "2026-12-25T00:00:00Z"},
		{"UTC", 7 * day, "2026-12-25T12:00:00Z", "2026-12-21T00:00:00Z"},
		{"Asia/Kolkata", time.Hour, "2026-12-25T12:10:00Z", "2026-12-25T17:00:00+05:30"},
		{"Europe/Berlin", day, "2026-10-25T22:59:00Z", "2026-10-25T00:00:00+02:00"}, // 25 hours long
		{"Europe/Berlin", time.Hour, "2026-10-25T00:30:00Z", "2026-10-25T02:00:00+02:00"},
		{"Europe/Berlin", time.Hour, "2026-10-25T01:30:00Z", "2026-10-25T02:00:00+01:00"},
		{"Europe/Berlin", 6 * time.Hour, "2026-03-29T02:00:00Z", "2026-03-29T00:00:00+01:00"},
		{"America/Santiago", day, "2026-09-06T12:00:00Z", "2026-09-06T01:00:00-03:00"}, // has no midnight
	} {
		zone, err := time.LoadLocation(tc.zone)
		if err != nil {
			t.Fatal(err)
		}
		now, err := time.Parse(time.RFC3339, tc.now)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := (Job{Every: tc.every, Location: zone}).PeriodAt(now); got != tc.want {
			t.Errorf("every %v in %s at %s: got %s, %v, want %s", tc.every, tc.zone, tc.now, got, err, tc.want)
		}
	}
}

// Santiago and Havana change their clocks at midnight, and Lord Howe Island by half an hour.
func TestPeriodsNeverGoBack(t *testing.T) {
	for _, name := range []string{"Europe/Berlin", "America/New_York", "America/Santiago", "America/Havana", "Australia/Lord_Howe"} {
		zone, err := time.LoadLocation(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, every := range []time.Duration{15 * time.Minute, time.Hour, 2 * time.Hour, 6 * time.Hour, 24 * time.Hour} {
			var last time.Time
			periods := 0
			for now := time.Date(2026, 1, 1, 0, 0, 0, 0, zone); now.Year() == 2026; now = now.Add(15 * time.Minute) {
				start := periodStart(now, every)
				if start.Before(last) {
					t.Fatalf("every %v at %v: %v follows %v", every, now, start, last)
				}
				if start.After(last) {
					periods++
				}
				last = start
			}
			if every == 24*time.Hour && periods != 365 {
				t.Errorf("%s has %d days", name, periods)
			}
		}
	}
}

func TestPeriodOrder(t *testing.T) {
	for _, pair := range [][2]string{
		{"2026-09", "2026-10"},
		{"run 9", "run 10"},
		{"v1.9.1", "v1.10.0"},
		{"a", "b"},
		{"2026-10-25T02:30:00+02:00", "2026-10-25T02:00:00+01:00"},
	} {
		if comparePeriods(pair[0], pair[1]) >= 0 || comparePeriods(pair[1], pair[0]) <= 0 {
			t.Errorf("%q is not older than %q", pair[0], pair[1])
		}
	}
}
