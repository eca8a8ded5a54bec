package transport

import (
	"io"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/faketime"
)

// pooledClient is a client whose pool the application keeps full.
type pooledClient struct {
	redis.UniversalClient
	conns uint32
}

func (c pooledClient) PoolStats() *redis.PoolStats { return &redis.PoolStats{TotalConns: c.conns} }

// Each repeat costs the application a connection, which it may be using to read from a replica.
func TestFailingServerDoesNotCostThePoolWithEveryCall(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const conns = 10
		n := Borrow(pooledClient{conns: conns}, Config{})
		defer n.Close()
		wantRepeats := func(want int) {
			t.Helper()
			c, r := &conn{node: n}, &Request{result: Result{Err: io.EOF}}
			got := 0
			for c.repeats(r) {
				got++
			}
			if got != want {
				t.Errorf("%d repeats, want %d", got, want)
			}
		}
		wantRepeats(conns + 1)
		wantRepeats(1)
		time.Sleep(Timeout)
		wantRepeats(conns + 1)
	})
}
