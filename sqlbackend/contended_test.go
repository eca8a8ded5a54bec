package sqlbackend

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestContendedKeys(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var c contendedKeys
		c.add("awaited")
		c.add("left")
		time.Sleep(contendedFor - time.Second)
		c.prolong("awaited")
		c.prolong("own")
		time.Sleep(time.Second)
		for key, want := range map[string]bool{"awaited": true, "left": false, "own": false} {
			if c.has(key) != want {
				t.Errorf("has(%q) = %v, want %v", key, !want, want)
			}
		}
	})
}
