package job

import (
	"strings"
	"testing"
	"time"
)

// Each job has no zone and no offset, and is skipped on a host whose zone is not UTC.
func TestDoubtfulSkips(t *testing.T) {
	const day = 24 * time.Hour
	for _, tc := range []struct {
		name, zone        string
		every             time.Duration
		successes         []string // on the host's clock
		skipped, wantHint string
	}{
		{"01:30 in spring", "Europe/Berlin", day, []string{"03-28 01:30", "03-29 01:30"}, "03-30 01:30", "Job.Location"},
		{"19:30 in spring", "America/New_York", day, []string{"03-06 19:30", "03-07 19:30"}, "03-08 19:30", "Job.Location"},
		{"twice a day in spring", "Europe/Berlin", day / 2, []string{"03-28 13:30", "03-29 01:30"}, "03-29 13:30", "Job.Location"},
		{"after a late retry", "America/New_York", day, []string{"07-01 19:30", "07-02 20:30"}, "07-03 19:30", "Job.Location"},
		{"after a run by hand", "Europe/Berlin", day, []string{"07-02 00:30", "07-02 15:00"}, "07-03 00:30", "Job.Location"},
		{"started every hour", "America/New_York", day, []string{"07-01 20:00", "07-02 20:00"}, "07-03 09:00", ""},
		{"started every six hours", "Europe/Berlin", day, []string{"07-01 06:00", "07-02 06:00"}, "07-03 00:00", ""},
		{"retried on the same day", "Europe/Berlin", day, []string{"07-02 12:00"}, "07-02 16:00", ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			zone, err := time.LoadLocation(tc.zone)
			if err != nil {
				t.Fatal(err)
			}
			callAt := func(clock string) (Job, string) {
				at, err := time.ParseInLocation("2006-01-02 15:04", "2026-"+clock, zone)
				if err != nil {
					t.Fatal(err)
				}
				j := Job{Every: tc.every, At: at}
				return j, j.periodName(at)
			}
			var s state
			for _, clock := range tc.successes {
				j, period := callAt(clock)
				run := Attempt{Outcome: Succeeded, Period: period, Started: j.At}
				s.begin(run, j)
				s.end(run, j)
			}
			j, period := callAt(tc.skipped)
			if s.admit(period, j.length()) == nil {
				t.Fatal("the call is not skipped")
			}
			got := s.doubt(j, zone)
			if (got == "") != (tc.wantHint == "") || !strings.Contains(got, tc.wantHint) {
				t.Errorf("got the warning %q, want one with %q", got, tc.wantHint)
			}
		})
	}
}
