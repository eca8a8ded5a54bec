package transport

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker/internal/backend"
)

// stalled is a batcher whose batches wait for a value on reply.
type stalled struct {
	*batcher
	sizes chan int
	reply chan bool
}

func newStalled(t *testing.T, poolSize int, ordered bool) stalled {
	s := stalled{sizes: make(chan int, 100), reply: make(chan bool)}
	s.batcher = newBatcher(backend.NewGate(), func(batch []*request, _ time.Duration) bool {
		s.sizes <- len(batch)
		return <-s.reply
	}, poolSize, ordered)
	t.Cleanup(func() {
		s.close()
		close(s.reply)
	})
	return s
}

func (s stalled) call(ctx context.Context) {
	s.add(&request{ctx: ctx, deadline: time.Now().Add(DefaultTimeout), done: func(Result, error) {}})
	synctest.Wait()
}

func TestHungBatchesDoNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, began := newStalled(t, PoolSize, false), time.Now()
		for i := range maxBatches {
			s.call(t.Context())
			<-s.sizes
			if delayed := time.Since(began) > 0; delayed != (i >= eagerBatches) {
				t.Errorf("batch %d was sent after %v", i, time.Since(began))
			}
		}
		if !s.hung() {
			t.Errorf("not hung after %v", time.Since(began))
		}
	})
}

func TestOrderedCallsWaitAndCanceledOnesAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStalled(t, PoolSize, true)
		s.call(t.Context())
		<-s.sizes
		ctx, cancel := context.WithCancel(t.Context())
		s.call(t.Context())
		s.call(ctx)
		s.call(t.Context())
		cancel()
		if len(s.sizes) > 0 {
			t.Fatal("a call overtook the batch in flight")
		}
		s.reply <- true
		if size := <-s.sizes; size != 2 {
			t.Errorf("the next batch has %d calls, want 2", size)
		}
	})
}

func TestTimeoutGrowsWithTheRoundTrip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStalled(t, PoolSize, false)
		s.call(t.Context())
		time.Sleep(400 * time.Millisecond)
		s.reply <- true
		synctest.Wait()
		s.add(&request{ctx: t.Context(), deadline: time.Now().Add(time.Second)})
		synctest.Wait()
		if want := 3200 * time.Millisecond; s.timeout != want {
			t.Errorf("the timeout is %v, want %v", s.timeout, want)
		}
	})
}
