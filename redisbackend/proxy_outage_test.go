package redisbackend_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/job"
)

// proxyReply is an error reply that does not come from a server.
type proxyReply string

func (r proxyReply) Error() string { return string(r) }
func (proxyReply) RedisError()     {}

func TestWaitOutlastsRepliesOfProxies(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := direct(t, start(t))
	for reply, outage := range map[proxyReply]bool{
		"no upstream host":          true,
		"upstream failure":          true,
		"upstream protocol error":   true,
		"ERR Connection refused":    true,
		"ERR Connection timed out":  true,
		"invalid request":           false,
		"ERR Error running script.": false,
	} {
		var failures atomic.Int32
		client, err := locker.New(onClient(t, proxied(func(ctx context.Context, cmd redis.Cmder) error {
			if len(hashTags(cmd)) > 0 && failures.Add(-1) >= 0 {
				cmd.SetErr(reply)
				return reply
			}
			return server.Process(ctx, cmd)
		})))
		servertest.Must(t, err)
		failures.Store(2)
		_, err = client.Acquire(t.Context(), string(reply), locker.WithWait(time.Minute))
		if outage && err != nil || !outage && !errors.Is(err, reply) {
			t.Errorf("%s: got %v; an outage: %t", reply, err, outage)
		}
		servertest.Must(t, client.Close())
	}
}

// A job retries its success after an unknown error, but not after a refusal by the ACL.
func TestJobDoesNotRetryADeniedRecord(t *testing.T) {
	t.Parallel()
	server := direct(t, start(t))
	const denied = proxyReply("NOPERM this user has no permissions to run the 'evalsha' command")
	var denyNext atomic.Bool
	client, err := locker.New(onClient(t, proxied(func(ctx context.Context, cmd redis.Cmder) error {
		if len(hashTags(cmd)) > 0 && denyNext.Swap(false) {
			cmd.SetErr(denied)
			return denied
		}
		return server.Process(ctx, cmd)
	})), locker.WithTTL(time.Hour))
	servertest.Must(t, err)
	defer client.Close()
	err = job.Job{Key: "k", Work: func(context.Context, *job.Run) error { denyNext.Store(true); return nil }}.Do(t.Context(), client)
	if !errors.Is(err, denied) {
		t.Errorf("Do = %v, want the refusal", err)
	}
}
