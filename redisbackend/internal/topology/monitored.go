package topology

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// monitored makes calls on a primary that Sentinels monitor, and has a [witness] verify them.
//
// It takes the number of replicas from the primary, because Sentinels also count those that are long gone.
type monitored struct {
	witness   *witness
	impatient bool // the client's read timeout is too short to wait for a replica that hangs

	mu       sync.Mutex
	replicas int       // that must confirm a write
	counted  time.Time // when the latest count began
}

// do makes the calls. If the Sentinels turn out not to vouch, it asks the replicas again with more patience.
func (m *monitored) do(ctx context.Context, primary *transport.Node, calls []script.Call) []transport.Result {
	replicas := m.replicasOf(primary)
	first := m.witness.plan(primary.Addr, replicas)
	if m.impatient && first.Within == briefWait {
		first = script.Confirmation{}
	}
	results, doubted := m.attempt(ctx, primary, calls, first)
	if !doubted {
		return results
	}
	if second := m.witness.plan(primary.Addr, replicas); second != first {
		repeatFailed(calls, results, func(failed []script.Call) []transport.Result {
			repeated, _ := m.attempt(ctx, primary, failed, second)
			return repeated
		})
	}
	return results
}

// attempt makes the calls once, and reports whether the witness has failed any.
func (m *monitored) attempt(
	ctx context.Context, primary *transport.Node, calls []script.Call, c script.Confirmation,
) (results []transport.Result, doubted bool) {
	for i := range calls {
		calls[i].Confirmation = c
	}
	results = primary.Do(ctx, calls...)
	for i := range results {
		if results[i].Err == nil {
			m.witness.verify(ctx, primary.Addr, &results[i])
			doubted = doubted || results[i].Err != nil
		}
	}
	return results, doubted
}

// repeatFailed has do repeat the calls that have met an outage, and replaces their results.
func repeatFailed(calls []script.Call, results []transport.Result, do func([]script.Call) []transport.Result) {
	var failed []script.Call
	var indexes []int
	for i, res := range results {
		if errors.Is(res.Err, locker.ErrUnavailable) {
			failed = append(failed, calls[i])
			indexes = append(indexes, i)
		}
	}
	for n, res := range do(failed) {
		i := indexes[n]
		res.InDoubt = res.InDoubt || results[i].InDoubt
		results[i] = res
	}
}

// replicasOf returns the latest count, and starts another if that is old.
func (m *monitored) replicasOf(primary *transport.Node) int {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.counted) > maxRefresh {
		m.counted = time.Now()
		m.witness.gate.Go(func(ctx context.Context) { m.count(ctx, primary) })
	}
	return m.replicas
}

// count asks the primary for the number of its replicas. A lower one may be the result of a partition, so
// it is believed only if the Sentinels vouch for the primary.
func (m *monitored) count(ctx context.Context, primary *transport.Node) {
	text, err := transport.Query(ctx, primary, func(ctx context.Context, client redis.UniversalClient) (string, error) {
		return client.Info(ctx, "replication").Result()
	})
	info := transport.Info(text)
	if err != nil || info.Field("role") != "master" {
		return
	}
	connected := info.Int("connected_slaves")
	m.mu.Lock()
	fewer := connected < m.replicas
	m.mu.Unlock()
	if fewer && m.witness.await(ctx, primary.Addr, time.Now()) != nil {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.replicas = connected
}
