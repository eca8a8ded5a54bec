package transport

import (
	"context"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/outage"
	"github.com/locker/locker/internal/hint"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
)

// observer is a [redis.Limiter] that limits nothing.
type observer struct {
	sending func()
	reply   chan error
}

func (o observer) Allow() error           { o.sending(); return nil }
func (o observer) ReportResult(err error) { o.reply <- err }

// knownOutage returns a Tracker in an outage, whose probes prove nothing.
func knownOutage(t *testing.T) *outage.Tracker {
	t.Helper()
	tracker := &outage.Tracker{
		Gate:    backend.NewGate(),
		Probe:   func(context.Context) error { return context.Canceled },
		Routine: func(error) time.Duration { return 0 },
	}
	t.Cleanup(func() {
		tracker.Gate.Close()
		tracker.Gate.Wait()
	})
	_ = tracker.Read(t.Context(), func(context.Context) error { return locker.ErrUnavailable })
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

func repliedWith(err error, code string) bool {
	if code == "" {
		return err == nil
	}
	return HasCode(err, code)
}

func TestReplyAfterTheCallerHasLeft(t *testing.T) {
	store, err := script.NewStore("", time.Minute)
	servertest.Must(t, err)
	call := store.Inspect("k")
	do := func(ctx context.Context, n *Node) { n.Do(ctx, call) }
	submit := func(ctx context.Context, n *Node) { n.Submit(ctx, call, func(Result) {}) }
	query := func(ctx context.Context, n *Node) {
		_, _ = Query(ctx, n, func(ctx context.Context, c redis.UniversalClient) (string, error) { return c.Ping(ctx).Result() })
	}
	flush := func(ctx context.Context, c *redis.Client) error { return c.ScriptFlush(ctx).Err() }
	forbid := func(ctx context.Context, c *redis.Client) error {
		return c.ACLSetUser(ctx, "default", "-evalsha").Err()
	}
	for name, c := range map[string]struct {
		send       func(context.Context, *Node)
		before     func(context.Context, *redis.Client) error
		code       string // of the reply, if that is an error
		endsOutage bool
	}{
		"call":                    {send: do, endsOutage: true},
		"call after a restart":    {send: do, before: flush, code: "NOSCRIPT", endsOutage: true},
		"call that is refused":    {send: do, before: forbid, code: "NOPERM"},
		"one server of a Redlock": {send: submit},
		"query to a Sentinel":     {send: query},
	} {
		t.Run(name, func(t *testing.T) {
			server := servertest.Redis(t, servertest.RedisOptions{Private: true})
			admin := redis.NewClient(&redis.Options{Addr: server.Addr})
			defer admin.Close()
			_, err := Eval(t.Context(), admin, call) // caches the script
			servertest.Must(t, err)
			if c.before != nil {
				servertest.Must(t, c.before(t.Context(), admin))
			}

			ctx, leave := context.WithCancel(t.Context())
			defer leave()
			seen := observer{sending: leave, reply: make(chan error, 1)}
			client := redis.NewClient(&redis.Options{Addr: server.Addr, Limiter: seen})
			defer client.Close()
			n := Borrow(client, Config{Redis: *client.Options()})
			defer n.Close()
			tracker := knownOutage(t)
			_ = tracker.Do(hint.With(ctx, func(h *hint.Call) { h.Persistent = true }), func(ctx context.Context) error {
				c.send(ctx, n)
				return nil
			})
			if err := servertest.Receive(t, seen.reply); !repliedWith(err, c.code) {
				t.Fatalf("the server replied %v, want the code %q", err, c.code)
			}
			for awaitsReply(n) {
				time.Sleep(time.Millisecond)
			}
			if ended := !isKnown(t.Context(), tracker); ended != c.endsOutage {
				t.Errorf("the outage has ended: %t, want %t", ended, c.endsOutage)
			}
		})
	}
}
