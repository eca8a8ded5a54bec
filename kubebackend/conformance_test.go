package kubebackend_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker/conformance"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/pgtest"
)

// The mock replies as an API server does whose etcd is full.
func TestRefusedWrites(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var full atomic.Bool
	api := newMock()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if full.Load() && r.Method != http.MethodGet {
			writeStatus(w, http.StatusInternalServerError, "etcdserver: mvcc: database space exceeded")
			return
		}
		api.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	conformance.Run(servertest.Only(t, "server-refuses-writes|resumes-after-refusal"), conformance.Harness{
		TTL:  2 * time.Second,
		Open: pgtest.Opener("kubernetes://jobs?server=" + server.URL),
		Server: conformance.Server{
			RefuseWrites: func(context.Context) error { full.Store(true); return nil },
			AcceptWrites: func(context.Context) error { full.Store(false); return nil },
		},
	})
}
