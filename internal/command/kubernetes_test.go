//go:build linux

package command

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestKubernetesIsBuiltIn(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer server.Close()
	run(t, "/unused", "show", "--url", "kubernetes://jobs?server="+server.URL).ends(69, "HTTP 503")
}
