package main

import (
	"context"
	"database/sql"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"golang.org/x/sync/errgroup"
)

// tickerName is the peer that shows whether locks can be kept at all. It is what programs write by
// hand: one ticker that renews all of a process's locks with one request. It never releases a lock.
const tickerName = "ticker"

// lockSet is the server's side of a ticker. Its methods are not called concurrently.
type lockSet interface {
	take(ctx context.Context, key string) error
	renewAll(ctx context.Context) error
	close() error
}

// ticker renews a lockSet three times in a TTL.
type ticker struct {
	valid context.Context // ends if a TTL passes without a renewal
	stop  context.CancelFunc

	mu    sync.Mutex
	locks lockSet
}

func startTicker(ctx context.Context, locks lockSet, ttl time.Duration) *ticker {
	t := &ticker{locks: locks}
	t.valid, t.stop = context.WithCancel(ctx)
	usable := ttl * 99 / 100 // as with this library's default margin
	expiry := time.AfterFunc(usable, t.stop)
	go func() {
		defer expiry.Stop()
		ticks := time.NewTicker(ttl / 3)
		defer ticks.Stop()
		for {
			select {
			case <-ticks.C:
			case <-t.valid.Done():
				return
			}
			sent := time.Now()
			if t.renew() == nil {
				expiry.Reset(time.Until(sent.Add(usable)))
			}
		}
	}()
	return t
}

func (t *ticker) renew() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.locks.renewAll(t.valid)
}

func (t *ticker) lock(ctx context.Context, key string) (held, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return heldWhile(t.valid), t.locks.take(ctx, key)
}

func (t *ticker) close() error {
	t.stop()
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.locks.close()
}

func heldWhile(valid context.Context) held {
	return held{unlock: func() error { return nil }, lost: valid.Err}
}

// redisSet keeps its keys on one server, or on all of a Redlock's.
type redisSet struct {
	servers []*redis.Client
	ttl     time.Duration
	keys    []string
}

func openRedisTicker(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := openRedis(rawURL)
	if err != nil {
		return nil, err
	}
	return startTicker(ctx, &redisSet{servers: []*redis.Client{c}, ttl: ttl}, ttl), nil
}

func openRedlockTicker(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	locks := &redisSet{ttl: ttl}
	for _, host := range redlockHosts(rawURL) {
		locks.servers = append(locks.servers, redis.NewClient(&redis.Options{Addr: host}))
	}
	return startTicker(ctx, locks, ttl), nil
}

func (s *redisSet) take(ctx context.Context, key string) error {
	s.keys = append(s.keys, key)
	return s.onAll(func(c *redis.Client) error { return c.SetNX(ctx, key, "", s.ttl).Err() })
}

func (s *redisSet) renewAll(ctx context.Context) error {
	const script = `for _, key in ipairs(KEYS) do redis.call("PEXPIRE", key, ARGV[1]) end return 1`
	return s.onAll(func(c *redis.Client) error { return c.Eval(ctx, script, s.keys, s.ttl.Milliseconds()).Err() })
}

func (s *redisSet) close() error { return s.onAll((*redis.Client).Close) }

func (s *redisSet) onAll(call func(*redis.Client) error) error {
	var g errgroup.Group
	for _, c := range s.servers {
		g.Go(func() error { return call(c) })
	}
	return g.Wait()
}

// sqlSet runs its statements on one connection.
type sqlSet struct {
	db            *sql.DB
	insert, renew string // insert takes a key
}

func (s sqlSet) take(ctx context.Context, key string) error {
	_, err := s.db.ExecContext(ctx, s.insert, key)
	return err
}

func (s sqlSet) renewAll(ctx context.Context) error {
	_, err := s.db.ExecContext(ctx, s.renew)
	return err
}

func (s sqlSet) close() error { return s.db.Close() }

func openAdvisoryTicker(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	db, err := sql.Open("pgx", rawURL)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1)
	return startTicker(ctx, sqlSet{db: db, insert: "SELECT pg_advisory_lock(hashtextextended($1, 0))", renew: "SELECT 1"}, ttl), nil
}

// openTableTicker serves PostgreSQL, MariaDB and MySQL.
func openTableTicker(ctx context.Context, rawURL string, ttl time.Duration) (client, error) {
	open, placeholder := openMariaDB, "?"
	if strings.HasPrefix(rawURL, "postgres") {
		open = func(rawURL string) (*sql.DB, error) { return sql.Open("pgx", rawURL) }
		placeholder = "$1"
	}
	db, err := open(rawURL)
	if err != nil {
		return nil, err
	}
	db.SetMaxOpenConns(1)
	const create = "CREATE TABLE IF NOT EXISTS bench_leases (name VARCHAR(200) PRIMARY KEY, renewed TIMESTAMP)"
	if _, err := db.ExecContext(ctx, create); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return startTicker(ctx, sqlSet{
		db:     db,
		insert: "INSERT INTO bench_leases VALUES (" + placeholder + ", NOW())",
		renew:  "UPDATE bench_leases SET renewed = NOW()",
	}, ttl), nil
}

// etcdSession is the ticker that etcd's client has built in.
type etcdSession struct {
	client  *clientv3.Client
	session *concurrency.Session
}

func openEtcdSession(_ context.Context, rawURL string, ttl time.Duration) (client, error) {
	c, err := openEtcd(rawURL)
	if err != nil {
		return nil, err
	}
	session, err := concurrency.NewSession(c, concurrency.WithTTL(int(ttl.Seconds())))
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return etcdSession{c, session}, nil
}

func (s etcdSession) lock(ctx context.Context, key string) (held, error) {
	return heldWhile(s.session.Ctx()), concurrency.NewMutex(s.session, key).Lock(ctx)
}

func (s etcdSession) close() error { return errors.Join(s.session.Close(), s.client.Close()) }
