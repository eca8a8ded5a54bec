package lockerotel_test

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"testing"
	"time"
	"unsafe"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	"go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/lockerotel"
	"github.com/locker/locker/membackend"
)

// loseLock holds a lock through one renewal, refuses a second caller, loses it and compensates.
func loseLock(ctx context.Context, t *testing.T, opts lockerotel.Options) {
	t.Helper()
	observer, err := lockerotel.NewObserver(opts)
	if err != nil {
		t.Fatal(err)
	}
	faketime.Test(t, func(t *testing.T) {
		store := membackend.NewStore()
		client, err := locker.New(store.Locker(), locker.WithObserver(observer), locker.WithNoWait())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		err = client.Do(context.WithoutCancel(ctx), "invoice/42", func(ctx context.Context, l *locker.Lock) error {
			_, err := client.Acquire(ctx, l.Key())
			time.Sleep(6 * time.Second)
			store.Lose(l.Key(), locker.ReasonTaken)
			return err
		}, locker.WithCompensation(func(context.Context, *locker.LostError) error { return nil }))
		if !errors.Is(err, locker.ErrLost) {
			t.Errorf("Do = %v, want ErrLost", err)
		}
	})
}

func metrics(t *testing.T, metricKey func(string) string) []string {
	t.Helper()
	reader := metric.NewManualReader()
	provider := metric.NewMeterProvider(metric.WithReader(reader))
	loseLock(t.Context(), t, lockerotel.Options{MeterProvider: provider, MetricKey: metricKey})
	return collect(t, reader)
}

func collect(t *testing.T, reader metric.Reader) (lines []string) {
	t.Helper()
	var data metricdata.ResourceMetrics
	if err := reader.Collect(t.Context(), &data); err != nil {
		t.Fatal(err)
	}
	for _, m := range data.ScopeMetrics[0].Metrics {
		add := func(attrs attribute.Set, value float64) {
			lines = append(lines, fmt.Sprint(m.Name, " ", attrs.Encoded(attribute.DefaultEncoder()), " ", value))
		}
		switch data := m.Data.(type) {
		case metricdata.Histogram[float64]:
			for _, point := range data.DataPoints {
				add(point.Attributes, point.Sum)
			}
		case metricdata.Gauge[float64]:
			for _, point := range data.DataPoints {
				add(point.Attributes, point.Value)
			}
		case metricdata.Sum[int64]:
			for _, point := range data.DataPoints {
				add(point.Attributes, float64(point.Value))
			}
		}
	}
	slices.Sort(lines)
	return lines
}

func TestMetrics(t *testing.T) {
	want := []string{
		"locker.acquire.duration locker.backend=memory,locker.outcome=held 0",
		"locker.acquire.duration locker.backend=memory,locker.outcome=ok 0",
		"locker.compensate.duration locker.backend=memory,locker.outcome=ok,locker.reason=taken 0",
		"locker.held locker.backend=memory 0",
		"locker.hold.duration locker.backend=memory,locker.outcome=lost,locker.reason=taken 6",
		"locker.lost locker.backend=memory 1",
		"locker.renew.delay locker.backend=memory 0",
		"locker.renew.duration locker.backend=memory,locker.outcome=ok 0",
	}
	if got := metrics(t, nil); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

func TestLostStartsAtZero(t *testing.T) {
	reader := metric.NewManualReader()
	observer := must(lockerotel.NewObserver(lockerotel.Options{MeterProvider: metric.NewMeterProvider(metric.WithReader(reader))}))
	const want = "locker.lost locker.backend=memory 0"
	for _, kind := range []locker.EventKind{locker.EventAcquire, locker.EventRelease} {
		observer(t.Context(), locker.Event{Kind: kind, Backend: "memory"})
		if got := collect(t, reader); !slices.Contains(got, want) {
			t.Errorf("after %v: got %q, want it to contain %q", kind, got, want)
		}
	}
}

func TestRenewalDelay(t *testing.T) {
	reader := metric.NewManualReader()
	observer, err := lockerotel.NewObserver(lockerotel.Options{MeterProvider: metric.NewMeterProvider(metric.WithReader(reader))})
	if err != nil {
		t.Fatal(err)
	}
	observer(t.Context(), locker.Event{Kind: locker.EventRenew, Backend: "memory", Late: 2 * time.Second})
	const want = "locker.renew.delay locker.backend=memory 2"
	if got := collect(t, reader); !slices.Contains(got, want) {
		t.Errorf("got %q, want it to contain %q", got, want)
	}
}

func TestMetricKey(t *testing.T) {
	const want = "locker.held locker.backend=memory,locker.key=invoice 0"
	if got := metrics(t, path.Dir); !slices.Contains(got, want) {
		t.Errorf("got %q, want it to contain %q", got, want)
	}
}

func TestSpans(t *testing.T) {
	exporter := tracetest.NewInMemoryExporter()
	provider := trace.NewTracerProvider(trace.WithSyncer(exporter))
	ctx, parent := provider.Tracer("test").Start(t.Context(), "request")
	defer parent.End()
	loseLock(ctx, t, lockerotel.Options{TracerProvider: provider})

	var got []string
	for _, span := range exporter.GetSpans() {
		got = append(got, fmt.Sprintf("%s %v %v", span.Name, span.EndTime.Sub(span.StartTime), span.Status.Code))
		if !span.Parent.Equal(parent.SpanContext()) {
			t.Errorf("%s is not a child of the caller's span", span.Name)
		}
		if !slices.Contains(span.Attributes, attribute.String("locker.key", "invoice/42")) {
			t.Errorf("%s has no key: %v", span.Name, span.Attributes)
		}
	}
	want := []string{"locker.acquire 0s Unset", "locker.acquire 0s Unset", "locker.hold 6s Error", "locker.compensate 0s Unset"}
	if !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
}

func TestStandbyCanceledWaitAndFailedWork(t *testing.T) {
	reader, exporter := metric.NewManualReader(), tracetest.NewInMemoryExporter()
	observer, err := lockerotel.NewObserver(lockerotel.Options{
		MeterProvider:  metric.NewMeterProvider(metric.WithReader(reader)),
		TracerProvider: trace.NewTracerProvider(trace.WithSyncer(exporter)),
	})
	if err != nil {
		t.Fatal(err)
	}
	faketime.Test(t, func(t *testing.T) {
		backend := membackend.New()
		client, err := locker.New(backend, locker.WithObserver(observer))
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		if _, err := backend.Acquire(t.Context(), locker.Request{Key: "k", ID: "other", TTL: time.Minute}); err != nil {
			t.Fatal(err)
		}
		fail := func(context.Context, *locker.Lock) error { return errors.New("failed") }
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		_ = client.Do(ctx, "k", fail)
		_ = client.Lead(t.Context(), "k", fail)
	})
	want := []string{
		"locker.acquire.duration locker.backend=memory,locker.outcome=canceled 1",
		"locker.campaign.duration locker.backend=memory,locker.outcome=ok 59",
		"locker.held locker.backend=memory 0",
		"locker.hold.duration locker.backend=memory,locker.outcome=ok,locker.work=error 0",
		"locker.lost locker.backend=memory 0",
	}
	if got := collect(t, reader); !slices.Equal(got, want) {
		t.Errorf("got %q\nwant %q", got, want)
	}
	hold := exporter.GetSpans()[2]
	if hold.Status.Description != "failed" || !slices.Contains(hold.Attributes, attribute.String("locker.operation", "lead")) {
		t.Errorf("got the span %+v, want a failed term of Lead", hold)
	}
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// Two servers grant the same key, a minute apart. Three callers wait behind the older lock.
func TestHang(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		reader := metric.NewManualReader()
		observer := must(lockerotel.NewObserver(lockerotel.Options{MeterProvider: metric.NewMeterProvider(metric.WithReader(reader))}))
		expect := func(want ...string) {
			t.Helper()
			var got []string
			for _, line := range collect(t, reader) {
				if name, value, ok := strings.Cut(line, " locker.backend=memory,locker.operation=acquire"); ok {
					got = append(got, name+value)
				}
			}
			if !slices.Equal(got, want) {
				t.Errorf("got %q, want %q", got, want)
			}
		}
		a := must(locker.New(membackend.New(), locker.WithObserver(observer), locker.WithWaitEvents()))
		defer a.Close()
		b := must(locker.New(membackend.New(), locker.WithObserver(observer)))
		defer b.Close()
		older := must(a.Acquire(t.Context(), "k"))
		for range 3 {
			go func() { _, _ = a.Acquire(t.Context(), "k", locker.WithWait(90*time.Second)) }()
		}
		time.Sleep(time.Minute)
		newer := must(b.Acquire(t.Context(), "k"))
		expect("locker.held.max_age 60", "locker.waiting 3")
		time.Sleep(40 * time.Second)
		_ = older.Release(t.Context())
		expect("locker.held.max_age 40", "locker.waiting 0")
		_ = newer.Release(t.Context())
		expect("locker.waiting 0")
	})
}

func TestPanicAtTheEndOfAWaitFreesTheLock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		client := must(locker.New(membackend.New(), locker.WithObserver(func(_ context.Context, e locker.Event) {
			if e.Kind == locker.EventWaitEnd {
				panic("observer")
			}
		})))
		defer client.Close()
		defer func() {
			cause := recover()
			if _, err := client.Acquire(t.Context(), "k", locker.WithWait(time.Second)); cause == nil || err != nil {
				t.Errorf("got the panic %v and then %v, want a panic and a free key", cause, err)
			}
		}()
		_, _ = client.Acquire(t.Context(), "k", locker.WithWaitEvents())
	})
}

// Fiber overwrites a string's memory when its handler has returned.
func TestEventsAreCopied(t *testing.T) {
	reader, exporter := metric.NewManualReader(), tracetest.NewInMemoryExporter()
	observer, err := lockerotel.NewObserver(lockerotel.Options{
		MeterProvider:  metric.NewMeterProvider(metric.WithReader(reader)),
		TracerProvider: trace.NewTracerProvider(trace.WithSyncer(exporter)),
		MetricKey:      func(key string) string { return key },
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, kind := range []locker.EventKind{locker.EventAcquire, locker.EventRelease} {
		buffer := []byte("order")
		text := unsafe.String(&buffer[0], len(buffer))
		event := locker.Event{Kind: kind, Op: locker.OpDo, Backend: text, Key: text, Token: 1}
		if kind == locker.EventRelease {
			event.Work = errors.New(text)
		}
		observer(t.Context(), event)
		copy(buffer, "xxxxx")
	}
	got := collect(t, reader)
	for _, span := range exporter.GetSpans() {
		attributes := attribute.NewSet(span.Attributes...)
		got = append(got, span.Status.Description+" "+attributes.Encoded(attribute.DefaultEncoder()))
	}
	for _, line := range got {
		stillHeld := strings.HasPrefix(line, "locker.held.max_age")
		if stillHeld || strings.Contains(line, "xxxxx") || !strings.Contains(line, "locker.key=order") {
			t.Errorf("after the release: %s", line)
		}
	}
}
