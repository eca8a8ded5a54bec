package peer

import (
	"context"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/redis/go-redis/v9"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/filebackend"
	"github.com/locker/locker/pgbackend"
	"github.com/locker/locker/redisbackend"
)

// Swap stores Value under Key and Token through the guard at GuardURL. It returns the old value.
func (p *Peer) Swap(req Request, reply *Reply) (err error) {
	ctx := context.Background()
	switch scheme, addr, _ := strings.Cut(p.guardURL, "://"); scheme {
	case "file":
		reply.Value, err = swapValue(ctx, filebackend.NewGuard(addr), req)
	case "redis", "redis+cluster":
		client := redis.NewUniversalClient(&redis.UniversalOptions{Addrs: strings.Split(addr, ",")})
		defer client.Close()
		reply.Value, err = swapValue(ctx, redisbackend.NewGuard(client), req)
	case "etcd":
		reply.Value, err = swapEtcd(ctx, addr, req)
	case "postgres":
		reply.Value, err = swapPostgres(ctx, p.guardURL, req)
	default:
		reply.Value, err = swapSQL(ctx, scheme, addr, req)
	}
	return sentinel(err)
}

type valueGuard interface {
	Read(ctx context.Context, key string, token uint64) ([]byte, error)
	Set(ctx context.Context, key string, value []byte, token uint64) error
}

func swapValue(ctx context.Context, guard valueGuard, req Request) (string, error) {
	old, err := guard.Read(ctx, req.Key, req.Token)
	if err != nil {
		return "", err
	}
	return string(old), guard.Set(ctx, req.Key, []byte(req.Value), req.Token)
}

func swapEtcd(ctx context.Context, addr string, req Request) (string, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: []string{addr}})
	if err != nil {
		return "", err
	}
	defer client.Close()
	put := clientv3.OpPut(req.Key, req.Value, clientv3.WithPrevKV())
	resp, err := etcdbackend.NewGuard(client).Write(ctx, req.Key+"/fence", req.Token, put)
	if err != nil {
		return "", err
	}
	if old := resp.Responses[1].GetResponsePut().PrevKv; old != nil {
		return string(old.Value), nil
	}
	return "", nil
}

func swapPostgres(ctx context.Context, url string, req Request) (old string, err error) {
	const (
		create = `CREATE TABLE IF NOT EXISTS guarded (key text PRIMARY KEY, value text, previous text)`
		swap   = `INSERT INTO guarded VALUES ($1, $2, '')
			ON CONFLICT (key) DO UPDATE SET value = $2, previous = guarded.value RETURNING previous`
	)
	conn, err := pgx.Connect(ctx, url)
	if err != nil {
		return "", err
	}
	defer conn.Close(ctx)
	if _, err := conn.Exec(ctx, pgbackend.GuardTable+";"+create); err != nil {
		return "", err
	}
	err = pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		if err := pgbackend.Guard(ctx, tx, req.Key, req.Token); err != nil {
			return err
		}
		return tx.QueryRow(ctx, swap, req.Key, req.Value).Scan(&old)
	})
	return old, err
}
