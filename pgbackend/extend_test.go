package pgbackend_test

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
)

// Each heartbeat takes too long for a later call to share its reply.
func TestBatchSharesAHeartbeat(t *testing.T) {
	t.Parallel()
	var heartbeats atomic.Int32
	l := tap(t, shared(t)+oneSession, func(_ *tapped, p []byte) ([]byte, error) {
		if isHeartbeat(p) {
			heartbeats.Add(1)
			time.Sleep(time.Second)
		}
		return p, nil
	})
	leases := make([]locker.Lease, 10)
	for i := range leases {
		leases[i] = acquire(t, l, request(fmt.Sprint(i)))
	}
	heartbeats.Store(0)
	for i, r := range l.ExtendBatch(t.Context(), leases) {
		if r.Err != nil || !r.Lease.Start.After(leases[i].Start) {
			t.Errorf("lease %d was not renewed: %+v", i, r)
		}
	}
	if n := heartbeats.Load(); n != 1 {
		t.Errorf("the batch took %d heartbeats, want 1", n)
	}
}
