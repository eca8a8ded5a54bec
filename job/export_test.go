package job

import (
	"testing"
	"time"
)

// SetHostZone replaces the host's time zone until the test ends. Setting [time.Local] would race with timers.
func SetHostZone(t *testing.T, zone *time.Location) {
	saved := hostZone
	hostZone = func() *time.Location { return zone }
	t.Cleanup(func() { hostZone = saved })
}
