package notify

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// deafSource never gets a subscription, so it reports no gap.
type deafSource struct{}

func (deafSource) Subscribe(ctx context.Context, _ string) (transport.Subscription, error) {
	<-ctx.Done()
	return transport.Subscription{}, ctx.Err()
}

// watch returns a Hub with one lease, and whether that was reported lost.
func watch(t *testing.T, ttl time.Duration, checks Checks) (*Hub, *atomic.Bool) {
	t.Helper()
	gate := backend.NewGate()
	t.Cleanup(func() {
		gate.Close()
		gate.Wait()
	})
	hub, lost := NewHub(gate, deafSource{}, "", checks), new(atomic.Bool)
	hub.Add("id", Watcher{Lost: func(locker.Reason) { lost.Store(true) }})
	hub.Granted(locker.Lease{ID: "id", TTL: ttl})
	return hub, lost
}

func TestLongLeaseIsCheckedWithinARecovery(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		var tookOver, checks atomic.Int64
		_, lost := watch(t, time.Minute, Checks{
			RollCall: func(context.Context, []locker.Lease) (script.Time, error) { return script.Time(tookOver.Load()), nil },
			IsLost:   func(context.Context, locker.Lease) (bool, error) { return checks.Add(1) > 1, nil },
		})
		time.Sleep(time.Minute)
		tookOver.Store(1)
		time.Sleep(time.Minute)
		if lost.Load() {
			t.Fatalf("the lock was checked %d times for one takeover", checks.Load())
		}
		tookOver.Store(2)
		time.Sleep(auditedTTL / 2)
		if !lost.Load() {
			t.Error("the holder was not told within the recovery")
		}
	})
}

func TestCheckOutlastsALoadingServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		loaded := time.Now().Add(3 * time.Second)
		hub, lost := watch(t, time.Second, Checks{IsLost: func(context.Context, locker.Lease) (bool, error) {
			if time.Now().Before(loaded) {
				return false, locker.ErrUnavailable
			}
			return true, nil
		}})
		hub.catchUp(true)
		time.Sleep(4 * time.Second)
		if !lost.Load() {
			t.Error("the holder was not told once the server had loaded its data")
		}
	})
}
