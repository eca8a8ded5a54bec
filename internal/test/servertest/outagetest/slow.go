package outagetest

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// ServesPatientCallers checks that callers who give up on a slow mock fail no call that has time. Call it
// in fake time.
func ServesPatientCallers(t *testing.T, url string, mock http.Handler) {
	t.Helper()
	p := &pipes{mock: mock}
	client := p.open(t, url)
	p.lag.Store(int64(1800 * time.Millisecond))
	var calls sync.WaitGroup
	defer calls.Wait()
	for i := range 50 {
		calls.Go(func() {
			_ = client.Do(t.Context(), rand.Text(), nothing, locker.WithWait(1100*time.Millisecond)) // it is meant to fail
		})
		if i >= 30 && i%5 == 0 {
			calls.Go(func() {
				if _, err := client.Acquire(t.Context(), rand.Text()); err != nil {
					t.Errorf("after %d impatient calls: %v", i, err)
				}
			})
		}
		pace.Sleep(t.Context(), 500*time.Millisecond)
	}
}

// WithdrawsAfterPause checks that a call which gives up in a routine pause leaves its key free. The pause
// begins with the reply to the write that grants the key. Call it in fake time.
func WithdrawsAfterPause(t *testing.T, url string, mock http.Handler) {
	t.Helper()
	const pause = 8 * time.Second
	rival := (&pipes{mock: mock}).open(t, url)
	servertest.Must(t, rival.Do(t.Context(), "key", nothing)) // creates the record

	var once sync.Once
	var resume time.Time
	paused := make(chan struct{})
	client := (&pipes{mock: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		select {
		case <-paused:
			pace.Sleep(t.Context(), time.Until(resume))
		default:
		}
		mock.ServeHTTP(w, r)
		if h, _ := rival.Inspect(t.Context(), "key"); h.Token != 0 {
			once.Do(func() {
				resume = time.Now().Add(pause)
				close(paused)
			})
			pace.Sleep(t.Context(), time.Until(resume))
		}
	})}).open(t, url)

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
	defer cancel()
	if _, err := client.Acquire(ctx, "key", locker.WithTTL(time.Hour)); err == nil {
		t.Fatal("the call has not met the pause")
	}
	servertest.Must(t, rival.Do(t.Context(), "key", nothing, locker.WithWait(2*pause)))
}
