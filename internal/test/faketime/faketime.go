// Package faketime runs tests on the fake clock of [testing/synctest].
package faketime

import (
	"runtime"
	"testing"
	"testing/synctest"
)

// Test is [synctest.Test] on one processor. It cannot be used in parallel tests.
//
// In a bubble, a timer that is already due fires on the thread that sets or reads it. If two
// threads do that at once, the race detector crashes: https://go.dev/issue/78156. It still reports
// races on one processor.
func Test(t *testing.T, f func(*testing.T)) {
	t.Helper()
	// Setenv panics in a parallel test. Such a test could restore GOMAXPROCS while another bubble runs.
	t.Setenv("GOMAXPROCS", "1")
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	synctest.Test(t, f)
}
