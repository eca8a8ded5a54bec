package pgbackend_test

import (
	"bytes"
	"context"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker/internal/servertest"
)

// One session would take 20 s to serve each of the standbys once.
func TestWaiterWithoutASessionLooks(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 1000
	server := start(t)
	var attempts atomic.Int32
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		attempts.Add(int32(bytes.Count(p, []byte("EXECUTE locker_acquire"))))
		return p, nil
	})
	for i := range standbys {
		acquire(t, holder, try(strconv.Itoa(i)))
	}
	for i := range standbys {
		wait(t.Context(), waiter, request(strconv.Itoa(i)))
	}
	servertest.Eventually(t, "the standbys wait", func() bool { return attempts.Load() > standbys })

	held := acquire(t, holder, try("k"))
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	defer time.AfterFunc(8*time.Second, cancel).Stop() // unlike a deadline, this brings no last look
	answered := wait(ctx, waiter, request("k"))
	time.Sleep(500 * time.Millisecond)
	release(t, holder, held)
	granted(t, answered)
}

// A look cannot take a key from readers that overlap, so the writer must still reach the server's queue.
func TestLookingWaiterKeepsItsPlace(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const standbys = 150 // one session serves them in about 3 s
	server := start(t)
	var mu sync.Mutex
	waitedFor := make(map[string]bool)
	rounds, round := 0, regexp.MustCompile(`EXECUTE locker_wait_\w+\('-?\d+'`)
	holder, waiter := open(t, server.URL), tap(t, server.URL+"&waiters=1", func(_ *tapped, p []byte) ([]byte, error) {
		mu.Lock()
		defer mu.Unlock()
		if match := round.Find(p); match != nil && rounds < standbys*4/3 {
			rounds++
			_, key, _ := bytes.Cut(match, []byte("("))
			waitedFor[string(key)] = true
		}
		return p, nil
	})
	for i := range standbys {
		acquire(t, holder, try(strconv.Itoa(i)))
	}
	for i := range standbys {
		wait(t.Context(), waiter, request(strconv.Itoa(i)))
	}
	servertest.Eventually(t, "each key has had one of the first rounds", func() bool {
		mu.Lock()
		defer mu.Unlock()
		return len(waitedFor) == standbys
	})
}
