package faketime_test

import (
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

// With synctest.Test and the race detector, this test crashes the process.
func TestDueTimersFireConcurrently(t *testing.T) {
	const goroutines, timers = 8, 5000
	procs := runtime.GOMAXPROCS(0)
	faketime.Test(t, func(t *testing.T) {
		start := time.Now()
		var wg sync.WaitGroup
		for range goroutines {
			wg.Go(func() {
				for range timers {
					<-time.NewTimer(0).C
				}
			})
		}
		wg.Wait()
		if elapsed := time.Since(start); elapsed != 0 {
			t.Errorf("the fake clock advanced by %v, want 0", elapsed)
		}
	})
	if got := runtime.GOMAXPROCS(0); got != procs {
		t.Errorf("GOMAXPROCS = %d after the test, want %d", got, procs)
	}
}
