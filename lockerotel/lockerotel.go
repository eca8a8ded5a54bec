// Package lockerotel reports the events of a [locker.Client] to OpenTelemetry. Pass the result of
// [NewObserver] to [locker.WithObserver].
//
// # Metrics
//
//	locker.acquire.duration     histogram  the wait for a lock, including the local queue
//	locker.renew.duration       histogram  one renewal request
//	locker.hold.duration        histogram  from the grant to the release or loss
//	locker.compensate.duration  histogram  one compensation
//	locker.held                 up-down    locks that are held now
//
// Durations are in seconds. Every metric has the attribute locker.backend. The histograms also have
// locker.outcome (ok, held, unavailable, lost, closed, canceled, timeout or error) and, after a loss,
// locker.reason. Count losses with locker.hold.duration and the outcome "lost".
//
// # Spans
//
// The spans locker.acquire, locker.hold and locker.compensate are children of the caller's span.
// A renewal gets a locker.renew span only if it fails. Spans are recorded when the operation ends, so
// they are not parents of the work's spans. They also have locker.key and locker.token.
package lockerotel

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/locker/locker"
)

const scope = "github.com/locker/locker/lockerotel"

// operations names the span and the histogram of each kind of event.
var operations = map[locker.EventKind]string{
	locker.EventAcquire:    "locker.acquire",
	locker.EventRenew:      "locker.renew",
	locker.EventRelease:    "locker.hold",
	locker.EventLoss:       "locker.hold",
	locker.EventCompensate: "locker.compensate",
}

// Options configures [NewObserver]. The zero value uses the global providers.
type Options struct {
	MeterProvider  metric.MeterProvider
	TracerProvider trace.TracerProvider
	// MetricKey, if not nil, maps a key to the metrics' locker.key attribute. Each distinct result
	// is a time series, so return a class such as "invoice" rather than "invoice/42".
	MetricKey func(key string) string
}

type observer struct {
	tracer    trace.Tracer
	durations map[locker.EventKind]metric.Float64Histogram
	held      metric.Int64UpDownCounter
	metricKey func(string) string
}

// NewObserver returns an observer to pass to [locker.WithObserver].
func NewObserver(opts Options) (locker.Observer, error) {
	meter := cmp.Or(opts.MeterProvider, otel.GetMeterProvider()).Meter(scope)
	held, err := meter.Int64UpDownCounter("locker.held", metric.WithUnit("{lock}"))
	if err != nil {
		return nil, err
	}
	o := &observer{
		tracer:    cmp.Or(opts.TracerProvider, otel.GetTracerProvider()).Tracer(scope),
		durations: make(map[locker.EventKind]metric.Float64Histogram),
		held:      held,
		metricKey: opts.MetricKey,
	}
	buckets := metric.WithExplicitBucketBoundaries(.001, .005, .01, .05, .1, .5, 1, 5, 15, 60, 300, 3600)
	for kind, name := range operations {
		if o.durations[kind], err = meter.Float64Histogram(name+".duration", metric.WithUnit("s"), buckets); err != nil {
			return nil, err
		}
	}
	return o.observe, nil
}

func (o *observer) observe(ctx context.Context, e locker.Event) {
	name, known := operations[e.Kind]
	if !known {
		return
	}
	result := []attribute.KeyValue{attribute.String("locker.outcome", outcome(e.Err))}
	if e.Reason != 0 {
		result = append(result, attribute.String("locker.reason", e.Reason.String()))
	}
	o.recordMetrics(ctx, e, result)
	if e.Kind != locker.EventRenew || e.Err != nil {
		o.recordSpan(ctx, name, e, result)
	}
}

func (o *observer) recordMetrics(ctx context.Context, e locker.Event, result []attribute.KeyValue) {
	lock := []attribute.KeyValue{attribute.String("locker.backend", e.Backend)}
	if o.metricKey != nil {
		lock = append(lock, attribute.String("locker.key", o.metricKey(e.Key)))
	}
	switch {
	case e.Kind == locker.EventAcquire && e.Err == nil:
		o.held.Add(ctx, 1, metric.WithAttributes(lock...))
	case e.Kind == locker.EventRelease, e.Kind == locker.EventLoss:
		o.held.Add(ctx, -1, metric.WithAttributes(lock...))
	}
	o.durations[e.Kind].Record(ctx, e.Duration.Seconds(), metric.WithAttributes(append(lock, result...)...))
}

func (o *observer) recordSpan(ctx context.Context, name string, e locker.Event, result []attribute.KeyValue) {
	end := time.Now()
	_, span := o.tracer.Start(ctx, name, trace.WithTimestamp(end.Add(-e.Duration)), trace.WithAttributes(result...))
	span.SetAttributes(
		attribute.String("locker.backend", e.Backend),
		attribute.String("locker.key", e.Key),
		attribute.Int64("locker.token", int64(e.Token)),
	)
	switch outcome(e.Err) {
	case "ok", "held", "closed", "canceled": // contention and shutdown are not failures
	default:
		span.SetStatus(codes.Error, e.Err.Error())
	}
	span.End(trace.WithTimestamp(end))
}

func outcome(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, locker.ErrHeld):
		return "held"
	case errors.Is(err, locker.ErrUnavailable):
		return "unavailable"
	case errors.Is(err, locker.ErrLost):
		return "lost"
	case errors.Is(err, locker.ErrClosed):
		return "closed"
	case errors.Is(err, context.Canceled):
		return "canceled"
	case errors.Is(err, context.DeadlineExceeded):
		return "timeout"
	}
	return "error"
}
