package pool

import (
	"context"
	"testing"
	"time"

	"github.com/locker/locker/internal/hint"
)

func TestReuseDeadlineIsTheEarlierOne(t *testing.T) {
	early, late := time.Now().Add(time.Minute), time.Now().Add(time.Hour)
	for _, test := range []struct{ ofLock, ofCall time.Time }{{early, late}, {late, early}} {
		ctx, cancel := context.WithDeadline(hint.WithFewLocks(t.Context(), test.ofLock), test.ofCall)
		if got, mayWait := ReuseDeadline(ctx); !mayWait || !got.Equal(early) {
			t.Errorf("got %v and %t, want %v and true", got, mayWait, early)
		}
		cancel()
	}
}
