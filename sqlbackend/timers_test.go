package sqlbackend

import (
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestDropIsReportedAgainOnlyAfterRecovery(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var d durability
		d.noteDrop("off")
		for range 10 {
			time.Sleep(forgetDrop / 2)
			if d.noteDrop("off") {
				t.Fatal("a lasting drop was reported again")
			}
		}
		time.Sleep(2 * forgetDrop)
		if !d.noteDrop("off") {
			t.Error("a second drop was not reported")
		}
	})
}
