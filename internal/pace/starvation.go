package pace

import (
	"runtime"
	"time"
)

// SchedDelaysPerReply is how often a request and its reply may have to wait for a processor, on their way
// through the goroutines of a backend and its driver.
const SchedDelaysPerReply = 6

// CatchUp is called before a timer gives up a connection. Time in which this process could not run is
// no evidence against a connection, because the reply may have arrived without being read. So CatchUp
// yields the processor as often as a reply may have to wait for one, and the caller then looks again.
// That is an estimate: Go does not promise that any other goroutine runs meanwhile.
//
// That takes microseconds if a processor is free. If the timer was late for due, as after a pause of
// the whole process, CatchUp also makes up for that time, up to [Silence].
func CatchUp(due time.Time) { catchUp(due, runtime.Gosched) }

func catchUp(due time.Time, yield func()) {
	if late := time.Since(due); late > 0 {
		<-time.NewTimer(min(late, Silence)).C
	}
	for range SchedDelaysPerReply {
		yield()
	}
}
