package notify

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// An idle subscription is probed and kept. A broken one is replaced.
func TestSubscription(t *testing.T) {
	server := servertest.Redis(t, servertest.RedisOptions{Private: true})
	admin := redis.NewClient(&redis.Options{Addr: server.Addr})
	defer admin.Close()
	node := transport.Dial(transport.Config{}.At(server.Addr))
	defer node.Close()
	events := make(chan string, 100)
	go Subscription{
		Source: node, Channel: "c", pingInterval: 20 * time.Millisecond,
		OnSubscribe: func(bool) { events <- "subscribed" },
		OnMessage:   func(payload string) { events <- payload },
	}.Run(t.Context())
	expect := func(want string) {
		t.Helper()
		select {
		case got := <-events:
			if got != want {
				t.Fatalf("got %q, want %q", got, want)
			}
		case <-time.After(10 * time.Second):
			t.Fatalf("no event, want %q", want)
		}
	}
	expect("subscribed")
	time.Sleep(200 * time.Millisecond)
	admin.Publish(t.Context(), "c", "message")
	expect("message")
	if err := server.Crash(t.Context()); err != nil {
		t.Fatal(err)
	}
	expect("subscribed")
}

type refusingSource struct{}

func (refusingSource) Subscribe(context.Context, string) (transport.Subscription, error) {
	return transport.Subscription{}, errors.New("NOPERM")
}

func TestRefusedSubscriptionIsRetriedRarely(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Minute)
		defer cancel()
		refusals := 0
		Subscription{Source: refusingSource{}, OnSubscribe: func(bool) { refusals++ }}.Run(ctx)
		if refusals < 10 || refusals > 21 {
			t.Errorf("%d attempts, want one or two in every five minutes", refusals)
		}
	})
}

type errorReply string

func (r errorReply) Error() string { return string(r) }
func (errorReply) RedisError()     {}

// fullSource replies as recent versions of Redis do when they are out of memory.
type fullSource struct{ attempts int }

func (s *fullSource) Subscribe(context.Context, string) (transport.Subscription, error) {
	s.attempts++
	return transport.Subscription{}, errorReply("OOM command not allowed when used memory > 'maxmemory'.")
}

func TestFullServerIsRetriedLikeAnOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		source := new(fullSource)
		Subscription{Source: source, OnSubscribe: func(bool) { t.Error("the outage was reported as a refusal") }}.Run(ctx)
		if source.attempts < 60 || source.attempts > 125 {
			t.Errorf("%d attempts in a minute, want one or two a second", source.attempts)
		}
	})
}
