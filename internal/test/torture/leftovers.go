//go:build unix

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// leftovers checks that nothing is left on the servers. By now the workers have released their
// locks, and the leases of killed workers have expired.
func (r *run) leftovers(ctx context.Context) (err error) {
	for deadline := time.Now().Add(5*time.Second + 10*slack()); ; pace.Sleep(ctx, 10*time.Millisecond) {
		n, err := r.target.connections()
		if err != nil {
			return err
		}
		if n <= r.idle {
			break
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if time.Now().After(deadline) {
			return r.leak("all workers have ended, and the servers have %d connections; without clients they had %d", n, r.idle)
		}
	}
	net := conformance.NewNetwork()
	observer, err := open(ctx, r.target.url, net)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, observer.Close(), net.Close()) }()
	for _, key := range r.keys {
		if err := tryLock(ctx, observer, key); ctx.Err() != nil {
			return context.Cause(ctx)
		} else if err != nil {
			return r.leak("all workers have ended, and %s cannot be locked: %v", key, err)
		}
	}
	if r.target.immortal != nil {
		for _, s := range r.target.members {
			left, err := r.target.immortal(ctx, s)
			if err != nil {
				return err
			}
			if len(left) > 0 {
				return r.leak("all workers have ended, and these records never expire on %s: %q", s.Addr, left)
			}
		}
	}
	lister, ok := locker.As[locker.Lister](observer)
	if !ok {
		return nil
	}
	for held, err := range lister.List(ctx) {
		if err != nil {
			return err
		}
		if slices.Contains(r.keys, held.Key) {
			return r.leak("all workers have ended, and %s is held by %q with token %d", held.Key, held.Holder, held.Token)
		}
	}
	return nil
}

// connections counts the TCP connections of the target's own servers, including half-closed ones.
func (t *target) connections() (n int, err error) {
	const listens, over = "0A", "06" // LISTEN and TIME_WAIT in /proc
	for _, family := range []string{"tcp", "tcp6"} {
		table, err := os.ReadFile("/proc/net/" + family)
		if errors.Is(err, os.ErrNotExist) {
			continue // without IPv6
		} else if err != nil {
			return 0, err
		}
		for line := range strings.Lines(string(table)) {
			fields := strings.Fields(line) // number, local address, remote address, state, …
			for _, s := range t.members {
				_, port, _ := strings.Cut(s.Addr, ":")
				var local int
				if _, hex, ok := strings.Cut(fields[1], ":"); ok {
					_, _ = fmt.Sscanf(hex, "%x", &local) // fails on the header line
				}
				if fmt.Sprint(local) == port && fields[3] != listens && fields[3] != over {
					n++
				}
			}
		}
	}
	return n, nil
}

// The functions below list the records that never expire although no lock is held.

func immortalRedis(ctx context.Context, s *servertest.Server) (left []string, err error) {
	c := redis.NewClient(&redis.Options{Addr: s.Addr})
	defer c.Close()
	keys := c.Scan(ctx, 0, "*", 1000).Iterator()
	for key := range keys.Vals(ctx) {
		ttl, err := c.TTL(ctx, key).Result()
		if err != nil {
			return nil, err
		}
		state := strings.HasSuffix(key, "}") // a lock's state, which is kept for the retention period
		marker := key == "locker:memory" || key == "locker:{%run}"
		if ttl > 10*time.Minute && !state || ttl == -1 && !marker {
			left = append(left, key)
		}
	}
	return left, keys.Err()
}

func immortalEtcd(ctx context.Context, s *servertest.Server) (left []string, err error) {
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{s.Addr}})
	if err != nil {
		return nil, err
	}
	defer c.Close()
	all, err := c.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithKeysOnly())
	if err != nil {
		return nil, err
	}
	for _, kv := range all.Kvs {
		if kv.Lease == 0 {
			left = append(left, string(kv.Key))
		}
	}
	return left, nil
}

func immortalPostgres(ctx context.Context, s *servertest.Server) (left []string, err error) {
	conn, err := pgx.Connect(ctx, s.URL)
	if err != nil {
		return nil, err
	}
	defer conn.Close(ctx)
	// Shared advisory locks end with their sessions. The backend also uses them to mark the token
	// sequence as valid and to publish tokens.
	rows, err := conn.Query(ctx, "SELECT a.application_name FROM pg_locks JOIN pg_stat_activity a USING (pid) WHERE locktype = 'advisory' AND mode <> 'ShareLock'")
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
