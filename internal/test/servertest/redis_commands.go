package servertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"
)

// A RedisDriver sends commands on conn, after the password if there is one, and returns the last
// reply. It stops at the first error. A reply is a string, an int64, a []any of these, or nil.
type RedisDriver func(ctx context.Context, conn net.Conn, password string, commands ...[]string) (any, error)

var redisDriver RedisDriver

// RegisterRedisDriver sets the client that controls Sentinel groups and clusters. Package redistest
// calls it when it is imported.
func RegisterRedisDriver(d RedisDriver) { redisDriver = d }

// redisTimeout limits one exchange with a Redis, so that a paused server does not block the whole test.
const redisTimeout = 5 * time.Second

// askRedis passes commands to the [RedisDriver], on a new connection. The network is "tcp" or "unix".
func askRedis(ctx context.Context, network, addr, password string, commands ...[]string) (any, error) {
	if redisDriver == nil {
		return nil, fmt.Errorf("%w: import internal/test/servertest/redistest", errNoDriver)
	}
	conn, err := dialRedis(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	return redisDriver(ctx, conn, password, commands...)
}

// dialRedis returns a connection whose deadline is set to redisTimeout.
func dialRedis(ctx context.Context, network, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	if err := conn.SetDeadline(time.Now().Add(redisTimeout)); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// fields parses a reply that alternates names and values.
func fields(reply any) map[string]string {
	list, _ := reply.([]any)
	found := make(map[string]string)
	for i := 0; i+1 < len(list); i += 2 {
		name, _ := list[i].(string)
		found[name], _ = list[i+1].(string)
	}
	return found
}

// infoField finds a field in the reply to INFO.
func infoField(reply any, name string) string {
	text, _ := reply.(string)
	for line := range strings.Lines(text) {
		if value, ok := strings.CutPrefix(line, name+":"); ok {
			return strings.TrimSpace(value)
		}
	}
	return ""
}
