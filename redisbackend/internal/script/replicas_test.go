package script_test

import (
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// addReplica returns once a new replica confirms writes.
func (f fixture) addReplica() {
	ctx := f.t.Context()
	servertest.Must(f.t, f.client.ConfigSet(ctx, "repl-diskless-sync", "no").Err()) // which starts at once
	primary := strings.ReplaceAll(f.client.Options().Addr, ":", " ")
	servertest.Redis(f.t, servertest.RedisOptions{Private: true, Args: []string{"--replicaof", primary}})
	servertest.Eventually(f.t, "the replica confirms", func() bool {
		return f.client.Wait(ctx, 1, 50*time.Millisecond).Val() == 1
	})
}

func TestWriteNeedsAllOfItsReplicas(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	f.addReplica()
	on := func(key, id string) script.Vote {
		v := vote(id)
		v.Key = key
		return v
	}
	writer, reader := on("written", "A"), on("read", "A")
	f.expect(script.OK, f.write(writer))
	f.expect(script.OK, f.read(reader))
	sender := locker.Lease{ID: "A", Token: f.expect(script.OK, f.write(on("moved", "A"))).Token}

	var calls sync.WaitGroup // each waits for a second
	for name, call := range map[string]script.Call{
		"a writer's grant":   f.write(on("free", "B")),
		"a reader's grant":   f.read(on("read", "B")),
		"a repeated grant":   f.write(writer),
		"a writer's renewal": f.Extend(leaseOf(writer)),
		"a reader's renewal": f.ExtendShared(leaseOf(reader)),
		"a transfer":         f.Transfer(sender, on("moved", "B").Request, 0),
	} {
		calls.Go(func() {
			node := transport.Dial(transport.Config{Redis: redis.Options{Addr: f.client.Options().Addr}, Replicas: 2})
			defer node.Close()
			// Its neighbors in the pipeline need no replicas.
			results := node.Do(t.Context(), f.Inspect("k").At(call.Priority), call, f.Inspect("k").At(call.Priority))
			if err := results[1].Err; !errors.Is(err, transport.ErrReplicas) {
				t.Errorf("with one of two replicas, %s returned %v", name, err)
			}
		})
	}
	calls.Wait()
}
