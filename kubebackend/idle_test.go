package kubebackend_test

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/faketime"
	"github.com/locker/locker/internal/servertest"
)

// serveConn serves one connection without a listener, so that it works in fake time.
func serveConn(conn net.Conn, handler http.Handler) {
	requests := bufio.NewReader(conn)
	for {
		req, err := http.ReadRequest(requests)
		if err != nil {
			return
		}
		w := httptest.NewRecorder()
		w.Header().Set("Date", time.Now().UTC().Format(http.TimeFormat))
		handler.ServeHTTP(w, req)
		resp := w.Result()
		resp.ContentLength = int64(w.Body.Len())
		_ = resp.Write(conn)
	}
}

func TestIdleConnectionIsKept(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		api := newMock()
		var refuses atomic.Bool
		b := open(t, "kubernetes://jobs?server=http://127.0.0.1:1", locker.Config{
			Dial: func(context.Context, string, string) (net.Conn, error) {
				if refuses.Load() {
					return nil, syscall.ECONNREFUSED
				}
				near, far := net.Pipe()
				go serveConn(far, api)
				return near, nil
			},
		})
		refuses.Store(true)
		time.Sleep(24 * time.Hour)
		_, err := b.Inspect(t.Context(), "key")
		servertest.Must(t, err)
	})
}
