package sqlbackend

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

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

func TestCleanUpGetsAShareBehindRenewals(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newPlaces(1)
		place, _ := s.take(t.Context(), reading)
		var served []priority
		var waiters sync.WaitGroup
		for p, n := range map[priority]int{renewing: 20, writing: 10, reading: 10, collecting: 2} {
			for range n {
				waiters.Go(func() {
					place, _ := s.take(t.Context(), p)
					served = append(served, p)
					s.put(place)
				})
			}
		}
		synctest.Wait()
		s.put(place)
		waiters.Wait()
		times := func(n int, p priority) []priority { return slices.Repeat([]priority{p}, n) }
		want := slices.Concat(times(20, renewing),
			times(7, writing), times(1, collecting),
			times(3, writing), times(4, reading), times(1, collecting),
			times(6, reading))
		if !slices.Equal(served, want) {
			t.Errorf("served in the order %v, want %v", served, want)
		}
	})
}

func TestCleanUpHasNoShareWhileTheServerIsSlow(t *testing.T) {
	const slowReads, quickReads = 10, 10
	faketime.Test(t, func(t *testing.T) {
		p := &pool{places: newPlaces(1)}
		place, _ := p.places.take(t.Context(), reading)
		var served []priority
		var waiters sync.WaitGroup
		for _, waiter := range append(slices.Repeat([]priority{reading}, slowReads+quickReads), collecting) {
			waiters.Go(func() {
				place, _ := p.places.take(t.Context(), waiter)
				served = append(served, waiter)
				if len(served) == slowReads {
					p.noteReplyTime(300 * time.Millisecond)
				}
				p.places.put(place)
			})
		}
		synctest.Wait()
		p.noteReplyTime(1800 * time.Millisecond)
		p.places.put(place)
		waiters.Wait()
		if got, want := slices.Index(served, collecting), slowReads+maxOvertakes; got != want {
			t.Errorf("the clean-up follows %d reads, want %d", got, want)
		}
	})
}
