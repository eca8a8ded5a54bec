package kubebackend_test

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/faketime"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/kubebackend"
)

func replyWith(code int, retryAfter string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		if retryAfter != "" {
			w.Header().Set("Retry-After", retryAfter)
		}
		writeStatus(w, code, http.StatusText(code))
	}
}

// balancer spreads connections over two API servers in turn. The first of them can get a fault.
type balancer struct {
	*httptest.Server
	conns atomic.Int32
	fault atomic.Pointer[http.HandlerFunc]
	all   atomic.Bool // the fault applies to both servers
}

type connNumber struct{}

// startBalancer also returns a Backend on an application's own client.
func startBalancer(t *testing.T, http2 bool) (*balancer, *kubebackend.Backend) {
	t.Helper()
	lb, api := new(balancer), newMock()
	lb.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		affected := lb.all.Load() || r.Context().Value(connNumber{}).(int32)%2 == 1
		if fault := lb.fault.Load(); fault != nil && affected {
			(*fault)(w, r)
		} else {
			api.ServeHTTP(w, r)
		}
	}))
	lb.Config.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
		return context.WithValue(ctx, connNumber{}, lb.conns.Add(1))
	}
	lb.EnableHTTP2, lb.Config.ErrorLog = http2, log.New(io.Discard, "", 0)
	lb.StartTLS()
	t.Cleanup(lb.Close)
	b, err := kubebackend.New(t.Context(), &http.Client{Transport: wrapper{lb.Client().Transport}}, lb.URL, kubebackend.Options{Namespace: "test"})
	servertest.Must(t, err)
	t.Cleanup(func() { _ = b.Close() })
	return lb, b
}

func hang(_ http.ResponseWriter, r *http.Request) {
	_, _ = io.Copy(io.Discard, r.Body)
	<-r.Context().Done()
	panic(http.ErrAbortHandler) // or a client that is closing its connection can still read an empty 200
}

func TestLeavesFaultyServer(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	faults := map[string]http.HandlerFunc{
		"fails":      replyWith(http.StatusInternalServerError, ""),
		"overloaded": replyWith(http.StatusTooManyRequests, "32"),
		"no tokens":  replyWith(http.StatusUnauthorized, ""),
		"starts":     replyWith(http.StatusForbidden, ""),
		"hangs":      hang,
		"drains": func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Connection", "close")
			replyWith(http.StatusTooManyRequests, "32")(w, r)
		},
	}
	var cases sync.WaitGroup // not t.Parallel, whose limit would make them wait for each other
	defer cases.Wait()
	for name, fault := range faults {
		for _, http2 := range []bool{false, true} {
			name := name + ", HTTP/2 " + strconv.FormatBool(http2)
			cases.Go(func() {
				t.Run(name+", try-lock", func(t *testing.T) {
					lb, b := startBalancer(t, http2)
					lb.fault.Store(&fault)
					servertest.Release(t, b, acquire(t, b, request("key", "1")))
				})
			})
			cases.Go(func() {
				t.Run(name+", renewal", func(t *testing.T) {
					lb, b := startBalancer(t, http2)
					client, err := locker.New(b, locker.WithHeartbeat(50*time.Millisecond))
					servertest.Must(t, err)
					defer client.Close()
					lock, err := client.Acquire(t.Context(), "key")
					servertest.Must(t, err)
					lb.fault.Store(&fault)
					since := time.Now()
					deadline := since.Add(15 * time.Second) // beyond any renewal that began before the fault
					servertest.Eventually(t, "the lock is renewed or lost", func() bool { return lock.Err() != nil || lock.Deadline().After(deadline) })
					servertest.Must(t, lock.Err())
				})
			})
		}
	}
}

func TestMoveSparesTheApplicationsRequests(t *testing.T) {
	t.Parallel()
	lb, b := startBalancer(t, true)
	arrived, moved := make(chan struct{}), make(chan struct{})
	lb.fault.Store(new(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/own" {
			w.WriteHeader(http.StatusInternalServerError)
			return
		}
		close(arrived)
		<-moved
	})))
	own := make(chan error)
	go func() {
		resp, err := lb.Client().Get(lb.URL + "/own")
		if err == nil {
			err = resp.Body.Close()
		}
		own <- err
	}()
	<-arrived
	_, err := b.Inspect(t.Context(), "key")
	close(moved)
	servertest.Must(t, errors.Join(err, <-own))
}

func TestOutageAddsFewRequestsAndConnections(t *testing.T) {
	t.Parallel()
	lb, b := startBalancer(t, true)
	var requests atomic.Int32
	lb.all.Store(true)
	lb.fault.Store(new(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusInternalServerError)
	})))
	const callers, calls = 8, 50
	var group sync.WaitGroup
	for range callers {
		group.Go(func() {
			for range calls {
				if _, err := b.Inspect(t.Context(), "key"); !errors.Is(err, locker.ErrUnavailable) {
					t.Errorf("Inspect = %v, want ErrUnavailable", err)
				}
			}
		})
	}
	group.Wait()
	if requests.Load() > callers*calls*3/2 || lb.conns.Load() > 64 {
		t.Errorf("%d calls sent %d requests on %d connections", callers*calls, requests.Load(), lb.conns.Load())
	}
}

func TestRenewalsIgnoreRetryAfter(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b, p := openInProcess(t)
		client, err := locker.New(b)
		servertest.Must(t, err)
		defer client.Close()
		lock, err := client.Acquire(t.Context(), "held")
		servertest.Must(t, err)
		overloadEnds := time.Now().Add(12 * time.Second)
		var writes atomic.Int32
		p.inject(func(w http.ResponseWriter, r *http.Request) bool {
			if r.Method != http.MethodPut || time.Now().After(overloadEnds) {
				return false
			}
			writes.Add(1)
			replyWith(http.StatusTooManyRequests, "32")(w, r)
			return true
		})
		if _, err := client.Acquire(t.Context(), "other", locker.WithNoWait()); !errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("Acquire = %v, want ErrUnavailable", err)
		}
		time.Sleep(time.Minute)
		if n := writes.Load(); lock.Err() != nil || n > 40 {
			t.Errorf("after %d rejected writes, the lock's error is %v; want at most 40, and none", n, lock.Err())
		}
	})
}

// Each run fails another request of a wait, a renewal and a release, until there is none left.
func TestAnyOneRequestMayFail(t *testing.T) {
	for _, code := range []int{401, 409, 429, 500, 503, 504} {
		for failing, sent := int32(1), int32(1); failing <= sent; failing++ {
			faketime.Test(t, func(t *testing.T) {
				b, p := openInProcess(t)
				req := request("key", "1")
				req.TTL, req.NoWait = locker.MinTTL, false
				acquire(t, b, req)
				var n atomic.Int32
				p.inject(func(w http.ResponseWriter, r *http.Request) bool {
					isReadConflict := code == http.StatusConflict && r.Method == http.MethodGet
					if n.Add(1) != failing || isReadConflict {
						return false
					}
					if code == http.StatusGatewayTimeout { // the request takes effect
						p.api.ServeHTTP(httptest.NewRecorder(), r)
					}
					replyWith(code, "")(w, r)
					return true
				})
				req.ID, req.TTL = "2", time.Minute
				lease, err := b.Extend(t.Context(), acquire(t, b, req))
				if err = errors.Join(err, b.Release(t.Context(), lease)); err != nil {
					t.Errorf("HTTP %d for request %d: %v", code, failing, err)
				}
				sent = n.Load()
			})
		}
	}
}
