package notify

import (
	"cmp"
	"context"
	"errors"
	"os"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/redisbackend/internal/transport"
)

const (
	// pingInterval is how long a connection may be silent before it is probed.
	pingInterval = 10 * time.Second
	// refusedDelay follows a refusal of SUBSCRIBE, which lasts until an operator changes a setting.
	refusedDelay = 5 * time.Minute
)

// reconnectBackoff spaces the attempts to subscribe. Waiters depend on their polls meanwhile.
var reconnectBackoff = pace.Backoff{Min: 50 * time.Millisecond, Max: time.Second}

// rejectedBackoff follows a refusal in unknown words, which may pass or last.
var rejectedBackoff = pace.Backoff{Min: reconnectBackoff.Min, Max: refusedDelay}

var errRejected = errors.New("the server rejected SUBSCRIBE")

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
	retries, refusals := 0, 0 // since the last subscription
	for {
		var delay time.Duration
		switch subscribed, err := s.listen(ctx); {
		case subscribed:
			retries = 0
			refusals = 0
			delay = reconnectBackoff.Min
		case transport.IsRefusal(err):
			s.OnSubscribe(false)
			refusals++
			delay = refusedDelay
		case errors.Is(err, errRejected):
			if refusals == 0 {
				s.OnSubscribe(false)
			}
			delay = rejectedBackoff.Delay(refusals)
			refusals++
		case refusals > 0:
			delay = reconnectBackoff.Max
		default:
			delay = reconnectBackoff.Delay(retries)
		}
		retries++
		if !pace.Sleep(ctx, pace.Between(delay/2, delay)) {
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
	expecting := true // a reply to SUBSCRIBE or PING
	for {
		timeout := cmp.Or(s.pingInterval, pingInterval)
		if expecting {
			timeout = transport.Timeout
		}
		msg, err := sub.ReceiveTimeout(noRedial, timeout)
		idle := !expecting && errors.Is(err, os.ErrDeadlineExceeded)
		if idle {
			err = sub.Ping(noRedial)
		}
		if !subscribed && transport.RejectsSubscription(err) {
			return false, errors.Join(errRejected, err)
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
