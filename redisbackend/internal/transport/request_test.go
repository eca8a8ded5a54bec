package transport

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

// beforeCommand is a [redis.Limiter] that only observes.
type beforeCommand func()

func (f beforeCommand) Allow() error     { f(); return nil }
func (beforeCommand) ReportResult(error) {}

// knownOutage returns a Tracker in an outage that its probe cannot end.
func knownOutage(t *testing.T) *outage.Tracker {
	t.Helper()
	fail := func(context.Context) error { return locker.ErrUnavailable }
	tracker := &outage.Tracker{Gate: backend.NewGate(), Probe: fail, Routine: func(error) time.Duration { return 0 }}
	t.Cleanup(tracker.Gate.Wait)
	t.Cleanup(func() { tracker.Gate.Close() })
	_ = tracker.Read(t.Context(), fail)
	return tracker
}

func isKnown(ctx context.Context, tracker *outage.Tracker) (known bool) {
	_ = tracker.Do(ctx, func(ctx context.Context) error {
		known = outage.Known(ctx)
		return nil
	})
	return known
}

func awaitsReply(n *Node) bool {
	n.queue.mu.Lock()
	defer n.queue.mu.Unlock()
	return n.queue.inFlight > 0
}

func TestReplyAfterTheCallerHasLeft(t *testing.T) {
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	store, err := script.NewStore("", time.Minute)
	servertest.Must(t, err)
	call := store.Inspect("k")
	loader := Dial(Config{Redis: redis.Options{Addr: server.Addr}})
	defer loader.Close()
	servertest.Must(t, loader.Do(t.Context(), call)[0].Err) // an abandoned call would not supply its script

	for name, c := range map[string]struct {
		send       func(context.Context, *Node)
		endsOutage bool
	}{
		"call": {
			send:       func(ctx context.Context, n *Node) { n.Do(ctx, call) },
			endsOutage: true,
		},
		"call to one server of a Redlock": {
			send: func(ctx context.Context, n *Node) { n.Submit(ctx, call, func(Result) {}) },
		},
		"query to a Sentinel": {
			send: func(ctx context.Context, n *Node) {
				_, _ = Query(ctx, n, func(ctx context.Context, c redis.UniversalClient) (string, error) {
					return c.Ping(ctx).Result()
				})
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			client := redis.NewClient(&redis.Options{Addr: server.Addr, Limiter: beforeCommand(leave)})
			defer client.Close()
			n := Borrow(client, Config{Redis: *client.Options()})
			defer n.Close()

			tracker := knownOutage(t)
			_ = tracker.Do(pace.Persist(ctx), func(ctx context.Context) error {
				c.send(ctx, n)
				<-ctx.Done()
				return nil
			})
			for awaitsReply(n) {
				time.Sleep(time.Millisecond)
			}
			if ended := !isKnown(t.Context(), tracker); ended != c.endsOutage {
				t.Errorf("the outage has ended: %t, want %t", ended, c.endsOutage)
			}
		})
	}
}
