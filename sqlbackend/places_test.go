package sqlbackend

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/locker/locker/internal/faketime"
)

func TestPlacesServeRenewalsFirst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newPlaces(1)
		place, _ := s.take(t.Context(), collecting)
		served := make(chan priority, priorities)
		abandoned, cancel := context.WithCancel(t.Context())
		go func() { _, _ = s.take(abandoned, renewing) }()
		for _, p := range []priority{collecting, reading, writing, renewing} {
			go func() {
				place, _ := s.take(t.Context(), p)
				served <- p
				s.put(place)
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		s.put(place)
		if got := []priority{<-served, <-served, <-served, <-served}; !slices.IsSorted(got) {
			t.Errorf("served in the order %v", got)
		}
	})
}
