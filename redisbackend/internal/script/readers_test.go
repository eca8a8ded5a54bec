package script_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/script"
)

// Wake-ups alone admit a long queue of readers, up to the next writer, and each gets one.
func TestQueuedReadersAreWoken(t *testing.T) {
	t.Parallel()
	const readers = 150
	f := newFixture(t)
	request := func(id string) locker.Request {
		return locker.Request{Key: "k", ID: id, TTL: time.Minute, Shared: id[0] == 'r'}
	}
	enqueue := func(id string) { // with a last poll in the future, so that it need not poll
		f.expect(script.Queued, f.Acquire(request(id), script.Wait, script.Recovery{}))
		member := f.client.ZRange(t.Context(), "{k}:order", -1, -1).Val()[0]
		f.client.ZAdd(t.Context(), "{k}:seen", redis.Z{Member: member, Score: float64(in(time.Hour))})
	}
	f.expect(script.OK, f.Acquire(request("w1"), script.Once, script.Recovery{}))
	for i := range readers {
		enqueue("r" + strconv.Itoa(i))
	}
	enqueue("w2")
	enqueue("r-late")
	events := f.client.Subscribe(t.Context(), f.Channel())
	defer events.Close()
	if _, err := events.Receive(t.Context()); err != nil {
		t.Fatal(err)
	}
	f.expect(script.OK, f.Release("k", "w1", script.ReleasePlain))
	for i := range readers {
		event, err := events.ReceiveTimeout(t.Context(), 30*time.Second)
		id := "r" + strconv.Itoa(i)
		if message, ok := event.(*redis.Message); !ok || strings.TrimSuffix(message.Payload, "\x7f") != "wake "+id {
			t.Fatalf("got %v, %v; want a wake-up for %s", event, err, id)
		}
		f.expect(script.OK, f.Acquire(request(id), script.Poll, script.Recovery{}))
	}
	f.expect(script.Held, f.Acquire(request("r-late"), script.Poll, script.Recovery{}))
	if got := f.expect(script.Held, f.Inspect("k")); got.Readers != readers || got.Waiters != 2 {
		t.Errorf("%d readers and %d waiters, want %d and 2", got.Readers, got.Waiters, readers)
	}
}
