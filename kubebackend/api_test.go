package kubebackend_test

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/casbackend"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/kubebackend"
)

// inProcess serves requests without a network, so that it works in a synctest bubble.
type inProcess struct {
	api        *mockAPI
	fault      atomic.Pointer[fault]
	idleClosed atomic.Bool
}

func (p *inProcess) CloseIdleConnections() { p.idleClosed.Store(true) }

// wrapper hides the transport's other methods, as client-go's wrappers do.
type wrapper struct{ http.RoundTripper }

func (w wrapper) WrappedRoundTripper() http.RoundTripper { return w.RoundTripper }

// A fault reports whether it has replied in place of the API.
type fault func(http.ResponseWriter, *http.Request) bool

func (p *inProcess) inject(f fault) { p.fault.Store(&f) }

func (p *inProcess) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	w.Header().Set("Date", time.Now().UTC().Format(http.TimeFormat))
	if f := p.fault.Load(); f == nil || !(*f)(w, r) {
		p.api.ServeHTTP(w, r)
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return w.Result(), nil
}

func openInProcess(t *testing.T) (*kubebackend.Backend, *inProcess) {
	t.Helper()
	p := &inProcess{api: newMock()}
	b, err := kubebackend.New(t.Context(), &http.Client{Transport: wrapper{p}}, "http://127.0.0.1", kubebackend.Options{Namespace: "test"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = b.Close() })
	return b, p
}

func request(key, id string) locker.Request {
	return locker.Request{Key: key, ID: id, Holder: "holder of " + id, TTL: time.Minute, NoWait: true}
}

func acquire(t *testing.T, l locker.Locker, req locker.Request) locker.Lease {
	t.Helper()
	lease, err := l.Acquire(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return lease
}

func TestRetryAfter(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b, p := openInProcess(t)
		lease, start := acquire(t, b, request("a", "1")), time.Now()
		var mu sync.Mutex // the outage's probe reads beside the calls
		var reads []time.Duration
		p.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodGet {
				return false
			}
			mu.Lock()
			defer mu.Unlock()
			reads = append(reads, time.Since(start))
			if time.Since(start) > 9*time.Second {
				return false
			}
			w.Header().Set("Retry-After", "3")
			w.WriteHeader(http.StatusTooManyRequests)
			return true
		})
		if _, err := b.Acquire(t.Context(), request("b", "2")); !errors.Is(err, locker.ErrUnavailable) || !errors.Is(err, locker.ErrRefused) {
			t.Errorf("Acquire after three 429s = %v, want ErrUnavailable and ErrRefused", err)
		}
		if !b.RefusesFor(b) {
			t.Error("a Client would withdraw the refused request")
		}
		hurried, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := b.Inspect(hurried, "a"); !errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("Inspect with a deadline before Retry-After = %v, want ErrUnavailable", err)
		}
		if _, err := b.Extend(t.Context(), lease); err != nil || time.Since(start) != 6*time.Second {
			t.Errorf("Extend while reads are paused = %v at %v, want success at 6s", err, time.Since(start))
		}
		if _, err := b.Inspect(t.Context(), "a"); err != nil {
			t.Errorf("Inspect after one 429 = %v", err)
		}
		mu.Lock()
		defer mu.Unlock()
		want := []time.Duration{0, 3 * time.Second, 6 * time.Second, 9 * time.Second, 12 * time.Second}
		if !slices.Equal(slices.Compact(slices.Clone(reads)), want) || len(reads) > len(want)+2 {
			t.Errorf("reads were sent at %v, want %v and two probes at those times", reads, want)
		}
	})
}

func TestRetryAfterPausesQueuedCreatesButNotRenewals(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b, p := openInProcess(t)
		lease := acquire(t, b, request("held", "1"))
		var creates atomic.Int32
		p.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodPost {
				return false
			}
			creates.Add(1)
			time.Sleep(time.Second)
			w.Header().Set("Retry-After", "30")
			w.WriteHeader(http.StatusTooManyRequests)
			return true
		})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		var callers sync.WaitGroup
		for i := range 50 {
			callers.Go(func() { _, _ = b.Store().Put(ctx, strconv.Itoa(i), "", casbackend.Record{}) })
		}
		callers.Wait()
		if n := creates.Load(); n != 8 {
			t.Errorf("the server got %d creates, want the 8 that were sent before its first reply", n)
		}
		if _, err := b.Extend(ctx, lease); err != nil {
			t.Errorf("Extend while creates are paused = %v", err)
		}
		// The lease now has an old version, as after a lost reply, so these calls must read first.
		if _, err := b.Extend(ctx, lease); err != nil {
			t.Errorf("repeated Extend while creates are paused = %v", err)
		}
		if err := b.Release(ctx, lease); err != nil {
			t.Errorf("Release while creates are paused = %v", err)
		}
	})
}

func TestErrorReplies(t *testing.T) {
	const denied = `User "app" cannot update resource "leases"`
	for _, tt := range []struct {
		name                 string
		code, readyz         int
		message, want        string
		unavailable, refused bool
	}{
		{"no permission", 403, 200, denied, "verbs: [get, list, watch, create, update, delete]}", false, true},
		{"server is starting", 403, 500, denied, "delete]}", true, true},
		{"quota", 403, 200, "exceeded quota", "exceeded quota", false, true},
		{"bad token", 401, 401, "Unauthorized", "rejected the credentials", false, true},
		{"control characters", 422, 200, "a\nb", "a\uFFFDb", false, true},
		{"etcd timed out", 500, 200, "request timed out", "request timed out", true, false},
		{"gateway", 504, 200, "", "HTTP 504 Gateway Timeout", true, false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			b, p := openInProcess(t)
			p.inject(func(w http.ResponseWriter, r *http.Request) bool {
				if r.URL.Path == "/readyz" {
					w.WriteHeader(tt.readyz)
				} else {
					writeStatus(w, tt.code, tt.message)
				}
				return true
			})
			_, err := b.Store().Put(t.Context(), "key", "", casbackend.Record{})
			if err == nil || !strings.HasSuffix(err.Error(), tt.want) ||
				errors.Is(err, locker.ErrUnavailable) != tt.unavailable || errors.Is(err, locker.ErrRefused) != tt.refused {
				t.Errorf("Put = %v, want ...%s (unavailable: %t, refused: %t)", err, tt.want, tt.unavailable, tt.refused)
			}
		})
	}
}

func TestAbandonedReadsKeepTheirSlots(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b, p := openInProcess(t)
		lease := acquire(t, b, request("held", "1"))
		var stalled, probes atomic.Int32
		p.inject(func(_ http.ResponseWriter, r *http.Request) bool {
			if r.Method == http.MethodGet {
				if isProbe := path.Base(r.URL.Path) == kubebackend.LeaseName(""); isProbe {
					probes.Add(1)
				} else {
					stalled.Add(1)
				}
				<-r.Context().Done()
			}
			return false
		})
		var callers sync.WaitGroup
		for i := range 100 {
			callers.Go(func() {
				for range 5 {
					ctx, cancel := context.WithTimeout(t.Context(), time.Second)
					_, _ = b.Inspect(ctx, strconv.Itoa(i))
					cancel()
				}
			})
		}
		callers.Wait()
		if n := stalled.Load(); n != 8 || probes.Load() > 5 {
			t.Errorf("the stalled server got %d reads and %d probes, want 8 and at most 5", n, probes.Load())
		}
		if _, err := b.Extend(t.Context(), lease); err != nil {
			t.Errorf("Extend while reads are stalled = %v", err)
		}
		p.fault.Store(nil)
		if _, err := b.Inspect(t.Context(), "held"); err != nil {
			t.Errorf("Inspect after the stalled reads timed out = %v", err)
		}
		if !p.idleClosed.Load() {
			t.Error("idle connections were kept after a timeout")
		}
	})
}

// The mock records no write times, so this tests the writer's estimate.
func TestExpiryWithoutManagedFields(t *testing.T) {
	for phase := time.Duration(0); phase < time.Second; phase += 111 * time.Millisecond {
		faketime.Test(t, func(t *testing.T) {
			b, _ := openInProcess(t)
			time.Sleep(phase)
			lease := acquire(t, b, request("key", "1"))
			time.Sleep(lease.TTL)
			if _, err := b.Acquire(t.Context(), request("key", "2")); !errors.Is(err, locker.ErrHeld) {
				t.Errorf("phase %v: Acquire at the end of the TTL = %v, want ErrHeld", phase, err)
			}
			time.Sleep(3 * time.Second)
			acquire(t, b, request("key", "3"))
		})
	}
}

func TestStreamOfForgottenVersion(t *testing.T) {
	b, p := openInProcess(t)
	var from []string
	p.inject(func(w http.ResponseWriter, r *http.Request) bool {
		event := `{"type": "ERROR", "object": {"kind": "Status", "metadata": {}, "code": 410}}`
		if from = append(from, r.URL.Query().Get("resourceVersion")); len(from) > 1 {
			event = `{"type": "DELETED", "object": {}}`
		}
		_, _ = w.Write([]byte(event))
		return true
	})
	events := 0
	_ = b.Store().(casbackend.Streamer).Stream(t.Context(), "key", "uid/7", func(casbackend.Version, casbackend.Record) { events++ })
	if !slices.Equal(from, []string{"7", ""}) || events != 1 {
		t.Errorf("watched from %q and got %d events, want from 7, then from the current state, and one event", from, events)
	}
}

func TestLeaseName(t *testing.T) {
	for key, want := range map[string]string{
		"report":                 "locker-report-845e91831319e89c4d656bdb80c278ac",
		"Invoice/42":             "locker-invoice-42-7b8d89ea72918a4806f11e7119906a6c",
		"\u212a/..":              "locker-d464c8a3b9af66ea313cc03da402ff81", // the Kelvin sign, whose lower case is k
		strings.Repeat("k", 512): "locker-" + strings.Repeat("k", 40) + "-789a49fcfe20dccddb0f9266345989ae",
	} {
		if got := kubebackend.LeaseName(key); got != want {
			t.Errorf("LeaseName(%.20q) = %s, want %s", key, got, want)
		}
	}
}
