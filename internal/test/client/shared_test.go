package client_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/locker/locker"
)

func TestWaitingWriterStopsReaders(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		shared := locker.WithShared()
		releaseAfter(t, acquire(t, c, shared), 2*ttl)
		releaseAfter(t, acquire(t, c, shared, locker.WithNoWait()), 3*ttl)
		writer := background(func() error {
			return c.Do(t.Context(), "k", func(ctx context.Context, _ *locker.Lock) error {
				equal(t, "the writer starts at", s.now(), 3*ttl)
				return sleep(ctx, ttl)
			})
		})
		for _, reader := range []*locker.Client{c, s.rival()} {
			for _, limit := range []locker.Option{locker.WithNoWait(), locker.WithWait(time.Second)} {
				matches(t, reader.Do(t.Context(), "k", noWork, shared, limit), locker.ErrHeld)
			}
		}
		acquire(t, c, shared)
		equal(t, "a later reader starts at", s.now(), 4*ttl)
		matches(t, <-writer, nil)
	})
}

func TestReadersProceedWhenTheWriterGivesUp(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t)
		acquire(t, c, locker.WithShared())
		writer := background(func() error { return c.Do(t.Context(), "k", noWork, locker.WithWait(time.Second)) })
		acquire(t, c, locker.WithShared())
		equal(t, "the reader starts at", s.now(), time.Second)
		matches(t, <-writer, locker.ErrHeld)
	})
}

func TestFewReadersWaitAtTheServer(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithShared())
		s.hold(t, time.Second)
		var readers sync.WaitGroup
		for range 100 {
			readers.Go(func() { acquire(t, c) })
		}
		synctest.Wait()
		equal(t, "requests", len(s.seen("acquire")), 16)
		readers.Wait()
		equal(t, "readers", s.store.Holdings()[0].Readers, 100)
		equal(t, "all hold the key at", s.now(), time.Second)
	})
}

func TestReaderIsLostAlone(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s, c := setup(t, locker.WithShared())
		broken, other := acquire(t, c), acquire(t, c)
		matches(t, s.rival().Break(t.Context(), "k", broken.Token()), nil)
		s.at(2 * ttl)
		isLost(t, broken.Err(), broken, locker.ReasonTaken)
		matches(t, other.Release(t.Context()), nil)
		acquire(t, s.rival(), locker.WithNoWait())
	})
}

func TestNoUpgradeDowngradeOrReentry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		_, c := setup(t)
		reader, writer := []locker.Option{locker.WithShared()}, []locker.Option{}
		for _, modes := range [][2][]locker.Option{
			{reader, writer}, {writer, reader}, {reader, reader}, {reader, {locker.WithShared(), locker.WithNoWait()}},
		} {
			outer := acquire(t, c, modes[0]...)
			if _, err := c.Acquire(outer.Context(), "k", modes[1]...); err == nil || !strings.Contains(err.Error(), "not reentrant") {
				t.Errorf("got %v, want an error about reentry", err)
			}
			matches(t, outer.Release(t.Context()), nil)
		}
	})
}

// exclusive is a backend without shared locks.
type exclusive struct{ *spy }

func (exclusive) Capabilities() locker.Capabilities { return locker.Capabilities{Backend: "exclusive"} }

func TestSharedIsRefused(t *testing.T) {
	s, c := setup(t, locker.WithShared())
	if err := c.Lead(t.Context(), "k", noWork); err == nil || !strings.Contains(err.Error(), "WithShared") {
		t.Errorf("Lead = %v, want an error about WithShared", err)
	}
	matches(t, newClient(t, exclusive{s}).Do(t.Context(), "k", noWork, locker.WithShared()), errors.ErrUnsupported)
	equal(t, "requests", s.requests(), 0)
}
