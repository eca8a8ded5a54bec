package casbackend

import (
	"testing"
	"time"

	"github.com/locker/locker/casbackend/internal/recent"
	"github.com/locker/locker/internal/test/faketime"
)

func TestSlowReplyIsForgotten(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := stalls{slowest: time.Minute, slowestAt: time.Now()}
		for _, want := range []time.Duration{maxPatience, minPatience} {
			time.Sleep(latencyMemory)
			if got := s.patience(); got != want {
				t.Errorf("patience = %v, want %v", got, want)
			}
		}
	})
}

func TestSenderIsRememberedForItsLifetime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		senders := recent.Map[string]{Lifetime: senderLifetime}
		for range 10 { // at different points of a generation
			time.Sleep(senderLifetime / 7)
			senders.Put("id", "sender")
			for _, want := range []bool{true, false} {
				time.Sleep(senderLifetime)
				if _, got := senders.Get("id"); got != want {
					t.Fatalf("remembered = %v, want %v", got, want)
				}
			}
		}
	})
}
