package outagetest

import (
	"bufio"
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/pace"
	"github.com/locker/locker/internal/test/servertest"
)

// VerifyHTTP is [Row.Verify] for a backend whose requests mock serves. Call it in fake time.
func (r Row) VerifyHTTP(t *testing.T, url string, mock http.Handler) {
	t.Helper()
	rival := (&pipes{mock: mock}).open(t, url)
	r.Verify(t, func() Subject {
		p := &pipes{mock: mock}
		s := Subject{Client: p.open(t, url), Rival: rival}
		s.Freeze = func() { p.silent.Store(true) }
		s.Refuse = func() {
			p.refuses.Store(true)
			p.hangsUp.Store(true)
		}
		s.Heal = p.heal
		return s
	})
}

// KeepsIdleConnection checks that such a backend needs no new connection after a day without calls.
// Call it in fake time.
func KeepsIdleConnection(t *testing.T, url string, mock http.Handler) {
	t.Helper()
	p := &pipes{mock: mock}
	client := p.open(t, url)
	p.refuses.Store(true)
	time.Sleep(24 * time.Hour)
	_, err := client.Inspect(t.Context(), "key")
	servertest.Must(t, err)
}

// pipes connects one client to a mock without sockets, which would stop the fake clock.
type pipes struct {
	mock    http.Handler
	test    context.Context // ends with the test; set by open
	silent  atomic.Bool     // requests get no reply
	hangsUp atomic.Bool     // a request closes its connection
	refuses atomic.Bool     // dials fail
	lag     atomic.Int64    // of each reply, as a time.Duration
	conns   sync.Map        // of net.Conn, at the mock's end
}

func (p *pipes) heal() {
	p.silent.Store(false)
	p.hangsUp.Store(false)
	p.refuses.Store(false)
	for conn := range p.conns.Range {
		_ = conn.(net.Conn).Close()
	}
}

func (p *pipes) open(t *testing.T, url string) *locker.Client {
	t.Helper()
	p.test = t.Context()
	l, err := locker.OpenLocker(t.Context(), url, locker.Config{Dial: p.dial})
	servertest.Must(t, err)
	client, err := locker.New(l)
	servertest.Must(t, err)
	t.Cleanup(func() { _, _ = client.Close(), l.Close() })
	return client
}

func (p *pipes) dial(context.Context, string, string) (net.Conn, error) {
	if p.refuses.Load() {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	near, far := net.Pipe()
	p.conns.Store(far, nil)
	go p.serve(far)
	return near, nil
}

func (p *pipes) serve(conn net.Conn) {
	defer conn.Close()
	requests := bufio.NewReader(conn)
	for {
		req, err := http.ReadRequest(requests)
		if err != nil || p.hangsUp.Load() {
			return
		}
		if p.silent.Load() {
			_, _ = io.Copy(io.Discard, requests)
			return
		}
		w := httptest.NewRecorder()
		w.Header().Set("Date", time.Now().UTC().Format(http.TimeFormat))
		p.mock.ServeHTTP(w, req)
		_ = req.Body.Close() // reads what the mock has left
		resp := w.Result()
		resp.Request = req
		resp.ContentLength = int64(w.Body.Len())
		if lag := p.lag.Load(); lag > 0 {
			pace.Sleep(p.test, time.Duration(lag))
		}
		_ = resp.Write(conn)
	}
}
