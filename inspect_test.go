package locker_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/locker/locker"
)

func TestWatchFollowsTheHolder(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const ms = time.Millisecond
		s := newSpy(t)
		c := newClient(t, inspectable{s})
		time.AfterFunc(500*ms, func() { releaseAfter(t, acquire(t, s.rival(), locker.WithHolder("a")), 3*time.Second) })
		time.AfterFunc(600*ms, func() { acquire(t, s.rival(), locker.WithHolder("b")) })
		time.AfterFunc(5500*ms, func() { s.on("inspect", first(hung)) })
		time.AfterFunc(14500*ms, func() { _ = c.Close() })
		var got []string
		for h, err := range c.Watch(t.Context(), "k", 0) {
			switch {
			case errors.Is(err, locker.ErrUnavailable):
				h.Holder = "outage"
			case errors.Is(err, locker.ErrClosed):
				h.Holder = "closed"
			}
			got = append(got, fmt.Sprint(s.now(), " ", h.Holder))
		}
		equal(t, "results", got, []string{"0s ", "1s a", "4s b", "11s outage", "12s b", "14.5s closed"})
	})
}

// anyReader describes another of two readers each time, as a backend may after each renewal.
type anyReader struct{ *spy }

func (r anyReader) Inspect(_ context.Context, key string) (locker.Holding, error) {
	return locker.Holding{Key: key, Token: 1 + uint64(r.now()/time.Second)%2, Readers: 2}, nil
}

func TestWatchIgnoresWhichReaderIsDescribed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		results := 0
		for _, err := range newClient(t, anyReader{newSpy(t)}).Watch(ctx, "k", 0) {
			if err == nil {
				results++
			}
		}
		equal(t, "results", results, 1)
	})
}

func TestOptionalInterfacesAreUnsupported(t *testing.T) {
	_, c := setup(t)
	_, err := c.InspectPermits(t.Context(), "k", 2)
	errs := []error{err, c.Break(t.Context(), "k", 1)}
	for _, err := range c.List(t.Context()) {
		errs = append(errs, err)
	}
	for _, err := range c.Watch(t.Context(), "k", 0) {
		errs = append(errs, err)
	}
	equal(t, "errors", len(errs), 4)
	for _, err := range errs {
		matches(t, err, errors.ErrUnsupported)
	}
}
