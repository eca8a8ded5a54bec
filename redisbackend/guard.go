package redisbackend

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/redisbackend/internal/script"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// Guard stores values in Redis and refuses writers whose lock was lost. It keeps with each value the
// greatest fencing token that has read or written it, and rejects smaller ones.
//
// A value is a hash with the fields "value" and "token", under exactly the given key, with no expiry.
type Guard struct {
	// client gets copies of keys and values. Its hooks, its cache or a pipeline may keep them beyond a call.
	client redis.UniversalClient
}

// NewGuard returns a Guard on a client, which need not be the one that stores the locks.
func NewGuard(client redis.UniversalClient) *Guard { return &Guard{client: client} }

// Read returns a value and records the token, so that no earlier holder can write between this Read
// and a later Set. A key that was never written has a nil value. Read returns
// [locker.ErrStaleToken] if the key has seen a greater token.
func (g *Guard) Read(ctx context.Context, key string, token uint64) (value []byte, err error) {
	return g.run(ctx, key, token)
}

// Set stores a value. It returns [locker.ErrStaleToken], and stores nothing, if the key has seen a
// greater token. One token may write many times, and the write that arrives last wins, even if its
// call had timed out.
func (g *Guard) Set(ctx context.Context, key string, value []byte, token uint64) error {
	_, err := g.run(ctx, key, token, string(value))
	return err
}

var guardScript = sync.OnceValue(func() *redis.Script {
	source, _ := script.Guard()
	return redis.NewScript(source)
})

func (g *Guard) run(ctx context.Context, key string, token uint64, args ...any) (value []byte, err error) {
	if token == 0 {
		return nil, backend.Wrap(name, "guard", key, errors.New("invalid token 0"))
	}
	reply, err := guardScript().Run(ctx, g.client, []string{strings.Clone(key)}, append([]any{token}, args...)...).Slice()
	if err != nil {
		return nil, g.failure(key, err)
	}
	if script.Field[int64](reply, 0) == 0 {
		return nil, fmt.Errorf("%w: %q has seen a token greater than %d", locker.ErrStaleToken, key, token)
	}
	if text, ok := reply[len(reply)-1].(string); ok {
		value = []byte(text)
	}
	return value, nil
}

// Get returns a value and its greatest token, and needs no lock. Both are zero for an unused key.
// To change the value, use Read instead.
func (g *Guard) Get(ctx context.Context, key string) (value []byte, token uint64, err error) {
	var stored struct {
		Value []byte `redis:"value"`
		Token uint64 `redis:"token"`
	}
	if err := g.client.HMGet(ctx, strings.Clone(key), "value", "token").Scan(&stored); err != nil {
		return nil, 0, g.failure(key, err)
	}
	return stored.Value, stored.Token, nil
}

// failure turns an error from go-redis into that of an exported method.
func (g *Guard) failure(key string, err error) error {
	return backend.Wrap(name, "guard", key, transport.BlamePool(g.client, transport.Explain(err)))
}
