package notify

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	pingInterval   = 10 * time.Second // of silence before the connection is probed
	minBackoff     = 50 * time.Millisecond
	maxBackoff     = time.Second
	refusedBackoff = 5 * time.Minute // after the server has refused SUBSCRIBE
)

// Source opens subscriptions.
type Source interface {
	Subscribe(ctx context.Context, channel string) (transport.Subscription, error)
}

// Subscription listens on a channel and reconnects as needed. Its callbacks must not block.
type Subscription struct {
	Source  Source
	Channel string
	// OnSubscribe is called when the server accepts or refuses the subscription. Messages may have
	// been lost before.
	OnSubscribe func(accepted bool)
	OnMessage   func(payload string)

	pingInterval time.Duration // zero means the default
}

// Run listens until ctx ends.
func (s Subscription) Run(ctx context.Context) {
	for backoff := minBackoff; ; backoff = min(2*backoff, maxBackoff) {
		subscribed, err := s.listen(ctx)
		if subscribed {
			backoff = minBackoff
		} else if transport.IsRefusal(err.Error()) {
			s.OnSubscribe(false)
			backoff = refusedBackoff
		}
		if !transport.Sleep(ctx, transport.Jitter(backoff)) {
			return
		}
	}
}

// listen serves one connection until it fails.
func (s Subscription) listen(ctx context.Context) (subscribed bool, _ error) {
	// Until the server has replied, closing the connection would leave a command in flight.
	subscribing, done := transport.Linger(ctx)
	defer done()
	sub, err := s.Source.Subscribe(subscribing, s.Channel)
	if err != nil {
		return false, err
	}
	defer sub.Close()
	defer context.AfterFunc(subscribing, sub.Close)()
	// A canceled context keeps go-redis from reconnecting by itself, without a backoff.
	noRedial, cancel := context.WithCancel(ctx)
	cancel()
	for expecting := true; ; {
		timeout := cmp.Or(s.pingInterval, pingInterval)
		if expecting {
			timeout = transport.Timeout
		}
		msg, err := sub.ReceiveTimeout(noRedial, timeout)
		idle := !expecting && errors.Is(err, os.ErrDeadlineExceeded)
		if idle {
			err = sub.Ping(noRedial)
		}
		if err != nil {
			return subscribed, err
		}
		expecting = idle
		switch msg := msg.(type) {
		case *redis.Subscription:
			subscribed = true
			defer context.AfterFunc(ctx, sub.Close)()
			s.OnSubscribe(true)
		case *redis.Message:
			s.OnMessage(msg.Payload)
		}
	}
}
