package renewal

import (
	"testing"
	"time"
)

// A pause leaves a backlog, of which the most urgent leases have time for only one ordinary reply.
func TestOnlyTheLatestReplyMakesALeaseTooLate(t *testing.T) {
	now := time.Now()
	term := Term{Deadline: now.Add(3 * time.Second), Period: 5 * time.Second}
	sh := newShard[int](1)
	for range MaxRequests + 1 {
		sh.fresh.put(&Entry[int]{term: term})
	}
	for _, reply := range []struct {
		took    time.Duration
		tooLate bool
	}{
		{time.Second, false},
		{6 * time.Second, true},
		{time.Second, false},
	} {
		sh.learnFromReply(&Request[int]{sent: now.Add(-reply.took), term: term, maxLatency: time.Minute}, 0, now)
		if got := sh.tooLate(sh.first(), now); got != reply.tooLate {
			t.Errorf("after a reply in %v, tooLate is %v for a lease with 3s left", reply.took, got)
		}
	}
}
