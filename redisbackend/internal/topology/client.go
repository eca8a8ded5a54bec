package topology

import (
	"context"
	"errors"
	"fmt"
	"reflect"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/transport"
)

// FromClient returns a Router for the application's client, and never closes that client.
func FromClient(ctx context.Context, client redis.UniversalClient, replicas int) (Router, error) {
	switch inner := unwrap(client).(type) {
	case nil:
		return nil, errors.New("the client is nil")
	case *redis.Client:
		return newShared(client, transport.Config{Redis: *inner.Options(), Replicas: replicas}), nil
	case *redis.ClusterClient:
		opts := inner.Options()
		cfg := transport.Config{Redis: nodeOptions(opts), NewClient: opts.NewClient, Replicas: replicas}
		return OpenCluster(ctx, cfg, opts.Addrs, opts.ClusterSlots)
	case *redis.Ring:
		return nil, errors.New("a *redis.Ring reassigns keys when a shard fails, which would grant " +
			"locks twice: pass a *redis.Client or *redis.ClusterClient")
	}
	if replicas > 0 {
		return nil, fmt.Errorf("the option Replicas needs a *redis.Client or *redis.ClusterClient, not a %T", client)
	}
	return Single{transport.Borrow(client, transport.Config{Redis: redis.Options{Addr: "server", PoolSize: 4}})}, nil
}

// unwrap returns the go-redis client that a wrapper embeds, or nil if there is a nil on the way.
func unwrap(client redis.UniversalClient) redis.UniversalClient {
	value := reflect.Indirect(reflect.ValueOf(client))
	if !value.IsValid() {
		return nil
	}
	if value.Kind() != reflect.Struct {
		return client
	}
	for _, field := range reflect.VisibleFields(value.Type()) {
		if field.Anonymous && field.IsExported() && field.Type.Implements(reflect.TypeFor[redis.UniversalClient]()) {
			embedded, err := value.FieldByIndexErr(field.Index)
			if err != nil {
				return nil
			}
			inner, _ := reflect.TypeAssert[redis.UniversalClient](embedded)
			return unwrap(inner)
		}
	}
	return client
}

// nodeOptions returns the settings for one node of a cluster.
func nodeOptions(o *redis.ClusterOptions) redis.Options {
	return redis.Options{
		ClientName:  o.ClientName,
		Dialer:      o.Dialer,
		DialTimeout: o.DialTimeout,
		TLSConfig:   o.TLSConfig,
		OnConnect:   o.OnConnect,

		Username:                     o.Username,
		Password:                     o.Password,
		AuthEmptyPassword:            o.AuthEmptyPassword,
		CredentialsProvider:          o.CredentialsProvider,
		CredentialsProviderContext:   o.CredentialsProviderContext,
		StreamingCredentialsProvider: o.StreamingCredentialsProvider,

		PoolSize:        max(o.PoolSize, 2),
		MaxIdleConns:    o.MaxIdleConns,
		MaxActiveConns:  o.MaxActiveConns,
		ConnMaxIdleTime: o.ConnMaxIdleTime,
		ConnMaxLifetime: o.ConnMaxLifetime,
		OTelRecorder:    o.OTelRecorder,
	}
}
