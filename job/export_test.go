package job

import (
	"testing"
	"time"
)

// TestMain lets the tests pass in any time zone.
func TestMain(m *testing.M) {
	hostZone = func() *time.Location { return time.UTC }
	m.Run()
}

// SetHostZone replaces the host's time zone until the test ends. Setting [time.Local] would race with timers.
func SetHostZone(t *testing.T, zone *time.Location) {
	saved := hostZone
	hostZone = func() *time.Location { return zone }
	t.Cleanup(func() { hostZone = saved })
}
