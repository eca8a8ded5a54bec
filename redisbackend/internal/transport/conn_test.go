package transport

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
)

// servePings is a server that knows only PING.
func servePings(conn net.Conn) {
	request := make([]byte, 1024)
	for {
		size, err := conn.Read(request)
		if err != nil {
			return
		}
		reply := "-ERR unknown command\r\n"
		if bytes.Contains(request[:size], []byte("ping")) {
			reply = "+PONG\r\n"
		}
		_, _ = io.WriteString(conn, reply)
	}
}

func TestIdleConnectionIsKeptUnlessTheApplicationSetsALimit(t *testing.T) {
	app := redis.NewClient(&redis.Options{})
	defer app.Close()
	for limit, want := range map[time.Duration]int32{0: 1, app.Options().ConnMaxIdleTime: 1, time.Minute: 2} {
		faketime.Test(t, func(t *testing.T) {
			var dials atomic.Int32
			dial := func(context.Context, string, string) (net.Conn, error) {
				dials.Add(1)
				near, far := net.Pipe()
				go servePings(far)
				return near, nil
			}
			n := Dial(Config{Redis: redis.Options{Addr: "127.0.0.1:1", Dialer: dial, ConnMaxIdleTime: limit}})
			defer n.Close()
			for range 2 {
				_, err := Query(t.Context(), n, func(ctx context.Context, client redis.UniversalClient) (string, error) {
					return client.Ping(ctx).Result()
				})
				servertest.Must(t, err)
				time.Sleep(24 * time.Hour)
			}
			if got := dials.Load(); got != want {
				t.Errorf("ConnMaxIdleTime %v: %d connections, want %d", limit, got, want)
			}
		})
	}
}
