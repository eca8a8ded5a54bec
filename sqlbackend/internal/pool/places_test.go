package pool

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker/internal/test/faketime"
)

func TestPlacesServeRenewalsFirst(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newPlaces(1)
		place, _ := s.take(t.Context(), Collecting)
		served := make(chan Priority, priorities)
		abandoned, cancel := context.WithCancel(t.Context())
		go func() { _, _ = s.take(abandoned, Renewing) }()
		for _, p := range []Priority{Collecting, Reading, Writing, Renewing} {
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
		if got := []Priority{<-served, <-served, <-served, <-served}; !slices.IsSorted(got) {
			t.Errorf("served in the order %v", got)
		}
	})
}

func TestCleanUpGetsAShareBehindRenewals(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := newPlaces(1)
		place, _ := s.take(t.Context(), Reading)
		var served []Priority
		var waiters sync.WaitGroup
		for p, n := range map[Priority]int{Renewing: 20, Writing: 10, Reading: 10, Collecting: 2} {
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
		times := func(n int, p Priority) []Priority { return slices.Repeat([]Priority{p}, n) }
		want := slices.Concat(times(20, Renewing),
			times(7, Writing), times(1, Collecting),
			times(3, Writing), times(4, Reading), times(1, Collecting),
			times(6, Reading))
		if !slices.Equal(served, want) {
			t.Errorf("served in the order %v, want %v", served, want)
		}
	})
}

func TestCleanUpHasNoShareWhileTheServerIsSlow(t *testing.T) {
	const slowReads, quickReads = 10, 10
	faketime.Test(t, func(t *testing.T) {
		p := &Pool{places: newPlaces(1)}
		place, _ := p.places.take(t.Context(), Reading)
		var served []Priority
		var waiters sync.WaitGroup
		for _, waiter := range append(slices.Repeat([]Priority{Reading}, slowReads+quickReads), Collecting) {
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
		if got, want := slices.Index(served, Collecting), slowReads+maxOvertakes; got != want {
			t.Errorf("the clean-up follows %d reads, want %d", got, want)
		}
	})
}
