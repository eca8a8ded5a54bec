package transport

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/redisbackend/internal/script"
)

// fakeServer is a link and its dialer. Each batch waits for a value on reply.
type fakeServer struct {
	*Node
	began time.Time
	reply chan bool // whether the connection is still usable

	mu      sync.Mutex
	dial    func() error
	dials   []time.Duration
	batches [][]script.Priority
	closed  int
}

func newFakeServer(t *testing.T, limit int) *fakeServer {
	s := &fakeServer{Node: &Node{gate: backend.NewGate()}, began: time.Now(), reply: make(chan bool)}
	s.dial = func() error { return nil }
	s.queue = newBatcher(s.gate, func() (link, error) {
		s.mu.Lock()
		s.dials = append(s.dials, time.Since(s.began))
		dial := s.dial
		s.mu.Unlock()
		return s, dial()
	}, limit, Timeout)
	t.Cleanup(func() {
		close(s.reply)
		s.Close()
	})
	return s
}

func (s *fakeServer) send(batch []*Request) (_ []*Request, usable bool) {
	var priorities []script.Priority
	for _, r := range batch {
		priorities = append(priorities, r.call.Priority)
		defer r.finish(nil)
	}
	s.mu.Lock()
	s.batches = append(s.batches, priorities)
	s.mu.Unlock()
	return nil, <-s.reply
}

func (s *fakeServer) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed++
}

func (s *fakeServer) call(ctx context.Context, p script.Priority) *Request {
	defer synctest.Wait()
	return &s.Start(ctx, script.Call{Priority: p})[0]
}

func (s *fakeServer) answer() {
	s.reply <- true
	synctest.Wait()
}

func TestNewCallsDoNotHideASilentBorrowedPool(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, width)
		s.queue.borrowed = Borrow(new(redis.Client), Config{}).queue.borrowed
		for range 3 {
			s.call(t.Context(), script.Renewal)
			time.Sleep(pace.Silence / 2)
		}
		if !s.Hung() {
			t.Error("the pool does not count as hung")
		}
	})
}

func TestHungBatchesDelayOthersBriefly(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, width+2)
		for range 400 {
			s.call(t.Context(), script.Normal)
			time.Sleep(10 * time.Millisecond)
		}
		const ms = time.Millisecond
		if want := []time.Duration{0, 10 * ms, 20 * ms, 30 * ms, 40 * ms, 50 * ms, 60 * ms, 70 * ms, 320 * ms, 570 * ms}; !slices.Equal(s.dials, want) {
			t.Errorf("dialed at %v, want %v", s.dials, want)
		}
		if !s.Hung() {
			t.Error("the server does not count as hung")
		}
	})
}

func TestSmallBatchesWaitBesideALargeOne(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, PoolSize)
		s.Start(t.Context(), make([]script.Call, 3*width)...)
		synctest.Wait()
		for range 4 {
			s.call(t.Context(), script.Normal)
		}
		s.call(t.Context(), script.Renewal)
		if len(s.batches) != 3 || len(s.batches[1]) != 3 || len(s.batches[2]) != 2 {
			t.Errorf("sent %v, want batches of 3 and 2 after the first", s.batches)
		}
	})
}

func TestRenewalsGoFirstAndCanceledCallsNotAtAll(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, 1)
		ctx, cancel := context.WithCancel(t.Context())
		sent := s.call(ctx, script.Normal)
		s.call(t.Context(), script.CleanUp)
		s.call(t.Context(), script.Normal)
		unsent := s.call(ctx, script.Renewal)
		s.call(t.Context(), script.Release)
		s.call(t.Context(), script.Renewal)
		cancel()
		if !sent.Wait().InDoubt || unsent.Wait().InDoubt {
			t.Error("only the call that was sent has an unknown outcome")
		}
		s.answer()
		want := []script.Priority{script.Renewal, script.Release, script.Normal, script.CleanUp}
		if len(s.batches) != 2 || !slices.Equal(s.batches[1], want) {
			t.Errorf("sent %v, want %v as the second batch", s.batches, want)
		}
	})
}

func TestQueueKeepsNothingAbandonedOrOld(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, 1)
		s.call(t.Context(), script.Normal)
		patient := s.call(t.Context(), script.Normal)
		ctx, cancel := context.WithCancel(t.Context())
		s.Start(ctx, make([]script.Call, 1000)...)
		cancel()
		time.Sleep(stallTimeout)
		synctest.Wait()
		s.queue.mu.Lock()
		left := len(s.queue.queues[script.Renewal])
		s.queue.mu.Unlock()
		if left > 0 {
			t.Errorf("%d abandoned calls are still queued", left)
		}
		if res := patient.Wait(); !errors.Is(res.Err, ErrTimeout) || res.InDoubt || time.Since(s.began) != Timeout+stallTimeout {
			t.Errorf("got %+v after %v", res, time.Since(s.began))
		}
	})
}

func TestConnectingOutlivesTheCall(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, PoolSize)
		s.dial = func() error {
			time.Sleep(3 * time.Second)
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		if res := s.call(ctx, script.Normal).Wait(); !errors.Is(res.Err, context.DeadlineExceeded) || res.InDoubt {
			t.Errorf("got %+v", res)
		}
		time.Sleep(2 * time.Second)
		s.call(t.Context(), script.Normal)
		if len(s.dials) != 1 || len(s.batches) != 1 {
			t.Errorf("dialed at %v and sent %v, want one of each", s.dials, s.batches)
		}
	})
}

func TestSilenceDiscardsIdleConnections(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, PoolSize)
		for range 3 {
			s.call(t.Context(), script.Normal)
		}
		for range 3 {
			s.answer()
		}
		s.call(t.Context(), script.Renewal)
		time.Sleep(2 * pace.Silence)
		s.call(t.Context(), script.Renewal)
		if len(s.dials) != 4 || s.closed != 2 {
			t.Errorf("%d dials and %d closed connections, want 4 and 2", len(s.dials), s.closed)
		}
	})
}

// A server at maxclients refuses further connections, while the first one works.
func TestRefusedConnectionsAreNotRepeatedAtOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, PoolSize)
		s.call(t.Context(), script.Normal)
		s.dial = func() error { return errors.New("refused") }
		for range 100 {
			s.call(t.Context(), script.Normal)
		}
		s.answer()
		if len(s.dials) != 2 || len(s.batches[1]) != 100 {
			t.Errorf("dialed at %v and sent %v", s.dials, s.batches)
		}
	})
}

func TestCloseWaitsForAResponsiveServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, 1)
		sent, queued := s.call(t.Context(), script.Normal), s.call(t.Context(), script.Normal)
		go s.Close()
		time.Sleep(slowReply / 2)
		if s.gate.Context().Err() != nil {
			t.Error("Close has interrupted a call in flight")
		}
		s.answer()
		if s.gate.Context().Err() == nil {
			t.Error("Close still waits after the reply")
		}
		if sent.Wait().Err != nil || !errors.Is(queued.Wait().Err, errClosed) {
			t.Error("Close must finish the call that was sent, and no other")
		}
	})
}

func TestCloseGivesUpOnASilentServer(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, 1)
		sent := s.call(t.Context(), script.Normal)
		go s.Close()
		if res := sent.Wait(); !errors.Is(res.Err, errClosed) || time.Since(s.began) != slowReply {
			t.Errorf("got %+v after %v", res, time.Since(s.began))
		}
	})
}

func TestBrokenHandshakeFailsOnlyEarlierCalls(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newFakeServer(t, 1)
		results := []error{io.EOF, nil}
		s.dial = func() (err error) {
			time.Sleep(time.Second)
			err, results = results[0], results[1:]
			return err
		}
		earlier := s.call(t.Context(), script.Normal)
		time.Sleep(time.Millisecond)
		later := s.call(t.Context(), script.Normal)
		time.Sleep(3 * time.Second)
		synctest.Wait()
		if !errors.Is(earlier.Wait().Err, io.EOF) || len(s.batches) != 1 {
			t.Fatalf("the first call got %v, and %v was sent", earlier.Wait().Err, s.batches)
		}
		s.answer()
		if err := later.Wait().Err; err != nil {
			t.Error(err)
		}
	})
}
