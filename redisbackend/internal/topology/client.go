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
		return newShared(client, inner, replicas), nil
	case *redis.ClusterClient:
		opts := inner.Options()
		cfg := transport.Config{Redis: nodeOptions(opts), NewClient: opts.NewClient, Replicas: replicas}
		return OpenCluster(ctx, cfg, opts.Addrs, opts.ClusterSlots)
	}
	if mover := findMover(reflect.ValueOf(client), 0); mover != nil {
		return nil, fmt.Errorf("a %v may move a key to another server, which would grant locks twice: "+
			"pass a *redis.Client or *redis.ClusterClient", mover)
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
		isClient := field.Type.Implements(reflect.TypeFor[redis.UniversalClient]())
		if isClient && field.Anonymous && field.IsExported() {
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

// findMover looks in a client and in the clients among its fields for a type of go-redis that is not
// known to keep each key on one primary, such as Ring and MultiDBClient. It returns nil if it finds
// none.
func findMover(client reflect.Value, depth int) reflect.Type {
	if client.Kind() == reflect.Interface {
		client = client.Elem()
	}
	value := reflect.Indirect(client)
	if value.Kind() != reflect.Struct || depth > 8 {
		return nil
	}
	t := value.Type()
	isClient := reflect.PointerTo(t).Implements(reflect.TypeFor[redis.UniversalClient]())
	keepsKeys := t == reflect.TypeFor[redis.Client]() || t == reflect.TypeFor[redis.ClusterClient]()
	fromGoRedis := t.PkgPath() == reflect.TypeFor[redis.Client]().PkgPath()
	onlyWraps := t == reflect.TypeFor[redis.AutoPipeliner]()
	switch {
	case !isClient, keepsKeys:
		return nil
	case fromGoRedis && !onlyWraps:
		return client.Type()
	}
	for field, inner := range value.Fields() {
		if field.Type.Implements(reflect.TypeFor[redis.Cmdable]()) {
			if mover := findMover(inner, depth+1); mover != nil {
				return mover
			}
		}
	}
	return nil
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
		ConnMaxIdleTime: o.ConnMaxIdleTime,
		ConnMaxLifetime: o.ConnMaxLifetime,
		OTelRecorder:    o.OTelRecorder,
	}
}
