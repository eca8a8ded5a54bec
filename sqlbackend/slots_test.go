package sqlbackend

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/locker/locker/internal/faketime"
)

func TestSlotsServeRenewalsFirst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newSlots(1)
		slot, _ := s.take(t.Context(), collecting)
		served := make(chan priority, priorities)
		abandoned, cancel := context.WithCancel(t.Context())
		go func() { _, _ = s.take(abandoned, renewing) }()
		for _, p := range []priority{collecting, reading, writing, renewing} {
			go func() {
				slot, _ := s.take(t.Context(), p)
				served <- p
				s.put(slot)
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		s.put(slot)
		if got := []priority{<-served, <-served, <-served, <-served}; !slices.IsSorted(got) {
			t.Errorf("served in the order %v", got)
		}
	})
}
