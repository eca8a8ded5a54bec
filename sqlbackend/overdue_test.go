package sqlbackend_test

import (
	"context"
	"errors"
	"strconv"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
)

// inDoubt fails every acquire with an unknown outcome, as a reset does to the members of a group.
type inDoubt struct{ locker.Locker }

func (inDoubt) Acquire(context.Context, locker.Request) (locker.Lease, error) {
	return locker.Lease{}, errors.New("the reply was lost")
}

// A slow server has more withdrawals to serve than fit into their time. A new call must not wait for them.
func TestOverdueWithdrawalsLeaveRoomForCalls(t *testing.T) {
	servertest.Long(t)
	each(t, allServers, func(t *testing.T, d database) {
		const releaseTimeout = 5 * time.Second // the default, after which a withdrawal is overdue
		network := conformance.NewNetwork()
		defer network.Close()
		b := open(t, d.url, locker.Config{Dial: network.DialContext})
		client, err := locker.New(inDoubt{b})
		check(t, err)
		defer client.Close()

		defer b.TakePlace()() // as a blocked statement would, so that some withdrawal is always queued
		network.Delay(0, 300*time.Millisecond)
		for i := range 500 {
			_, err := client.Acquire(t.Context(), strconv.Itoa(i), locker.WithNoWait())
			wantError(t, err, "the reply was lost")
		}
		time.Sleep(releaseTimeout + time.Second)

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, err = b.Acquire(ctx, request("patient"))
		check(t, err)
		if d.count(t, "locker_leases WHERE ttl_ns = 0 AND lock_key <> ''") == 0 {
			t.Error("no withdrawal has written its row")
		}
	})
}
