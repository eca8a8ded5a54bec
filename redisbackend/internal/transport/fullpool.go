package transport

import (
	"errors"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
)

// poolLimit returns the most connections that a client lends at once, or 0 if it is a wrapper that
// hides its settings.
func poolLimit(opts *redis.Options) int {
	switch {
	case opts.Dialer == nil:
		return 0
	case opts.MaxActiveConns > 0:
		return min(opts.PoolSize, opts.MaxActiveConns)
	}
	return opts.PoolSize
}

func exhausted(client redis.UniversalClient, limit int) bool {
	if limit == 0 {
		return false
	}
	stats := client.PoolStats()
	return stats != nil && stats.IdleConns == 0 && int(stats.TotalConns) >= limit
}

// Exhausted reports whether a command would have to wait for a connection of the application's client.
func (n *Node) Exhausted() bool { return n.pool != nil && exhausted(n.borrowed, n.pool.limit) }

// BlamePool names the application's pool in the error of a call that it has kept waiting. If the server
// is silent, a full pool is only the consequence.
func (n *Node) BlamePool(err error) error {
	if !mayLackConnection(err) || !n.Exhausted() {
		return err
	}
	if n.pool.foundFull.Load() && !n.pool.serverSilent.Load() {
		return backend.Reword(err, backend.FullPool(n.pool.limit))
	}
	return err
}

// BlamePool is like [Node.BlamePool] for a command that was sent directly on client, and has returned.
func BlamePool(client redis.UniversalClient, err error) error {
	plain, ok := client.(*redis.Client)
	if !ok || !mayLackConnection(err) {
		return err
	}
	if limit := poolLimit(plain.Options()); exhausted(plain, limit) {
		return backend.Reword(err, backend.FullPool(limit))
	}
	return err
}

func mayLackConnection(err error) bool {
	if !backend.MayLackConnection(err) {
		return false
	}
	namesCause := IsReply(err) || IsUnreachable(err) || errors.Is(err, ErrReplicas)
	return !namesCause
}
