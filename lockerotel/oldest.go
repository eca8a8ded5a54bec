package lockerotel

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/metric"

	"github.com/locker/locker"
)

// grant is what the events of one lock have in common. Locks on different servers or in different
// slots of a semaphore can have the same.
type grant struct {
	backend, key string
	token        uint64
	op           locker.Operation
}

func grantOf(e locker.Event) grant { return grant{e.Backend, e.Key, e.Token, e.Op} }

// hold is a lock that is held now.
type hold struct {
	since  time.Time
	series attribute.Set
}

// holds tracks the held locks for locker.held.max_age.
type holds struct {
	mu      sync.Mutex
	byGrant map[grant][]hold
}

func (h *holds) add(e locker.Event, series attribute.Set) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := grantOf(e)
	h.byGrant[g] = append(h.byGrant[g], hold{time.Now(), series})
}

// remove forgets the lock that e ends. Among equal grants, that is the one whose age fits best.
func (h *holds) remove(e locker.Event) {
	g, since := grantOf(e), time.Now().Add(-e.Duration)
	h.mu.Lock()
	defer h.mu.Unlock()
	equal := h.byGrant[g]
	if len(equal) <= 1 {
		delete(h.byGrant, g)
		return
	}
	slices.SortFunc(equal, func(a, b hold) int { return cmp.Compare(a.since.Sub(since).Abs(), b.since.Sub(since).Abs()) })
	h.byGrant[g] = equal[1:]
}

// oldest returns the oldest lock of each time series.
func (h *holds) oldest() map[attribute.Distinct]hold {
	h.mu.Lock()
	defer h.mu.Unlock()
	oldest := make(map[attribute.Distinct]hold)
	for _, equal := range h.byGrant {
		for _, lock := range equal {
			series := lock.series.Equivalent()
			if other, ok := oldest[series]; !ok || lock.since.Before(other.since) {
				oldest[series] = lock
			}
		}
	}
	return oldest
}

// register reports locker.held.max_age whenever the meter's metrics are collected.
func (h *holds) register(meter metric.Meter) error {
	gauge, err := meter.Float64ObservableGauge("locker.held.max_age", metric.WithUnit("s"))
	if err != nil {
		return err
	}
	_, err = meter.RegisterCallback(func(_ context.Context, o metric.Observer) error {
		for _, lock := range h.oldest() {
			o.ObserveFloat64(gauge, time.Since(lock.since).Seconds(), metric.WithAttributeSet(lock.series))
		}
		return nil
	}, gauge)
	return err
}
