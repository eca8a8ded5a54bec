package renewal

import "time"

// SetBusy makes each yield take d, as it does in a busy process. Call it before Add.
func (s *Scheduler[T]) SetBusy(d time.Duration) {
	s.stalls.yield = func() { time.Sleep(d) }
}
