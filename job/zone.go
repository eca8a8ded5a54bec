package job

import (
	"fmt"
	"os"
	"strings"
	"time"
)

// hostZone returns the zone in which a scheduler on this host counts days. Tests replace it.
var hostZone = func() *time.Location { return time.Local }

// checkZone refuses to guess the zone of a schedule. In UTC, two of its starts can fall into one period
// when the host's clocks change. In the host's zone, hosts in two zones would both run the job. A change
// of the clocks does not move periods of up to an hour.
func (j Job) checkZone() error {
	if j.Location != nil || j.shortest() <= time.Hour || isUTC(hostZone()) {
		return nil
	}
	return fmt.Errorf("this host is not on UTC, so name the schedule's time zone, the same on every host: "+
		"write --time-zone %s before --, or set Job.Location; "+
		"to keep the periods of a job that has run without a zone, write --time-zone UTC, or set it to time.UTC", hostZoneName())
}

// isUTC reports whether zone shows the time of UTC in both winter and summer.
func isUTC(zone *time.Location) bool {
	year := time.Now().Year()
	_, january := time.Date(year, time.January, 1, 0, 0, 0, 0, zone).Zone()
	_, july := time.Date(year, time.July, 1, 0, 0, 0, 0, zone).Zone()
	return january == 0 && july == 0
}

// clocksChanged reports whether zone has different offsets at the two times.
func clocksChanged(zone *time.Location, from, to time.Time) bool {
	_, before := from.In(zone).Zone()
	_, after := to.In(zone).Zone()
	return before != after
}

// hostZoneName returns a name for the host's zone that means the same on other hosts, if there is one.
func hostZoneName() string {
	link, _ := os.Readlink("/etc/localtime")
	for _, source := range []string{hostZone().String(), link} {
		if _, inDatabase, isFile := strings.Cut(source, "zoneinfo/"); isFile {
			source = inDatabase
		}
		if _, err := time.LoadLocation(source); err == nil && source != "" && source != "Local" {
			return source
		}
	}
	return "Local"
}
