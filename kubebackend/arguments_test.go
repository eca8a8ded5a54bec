package kubebackend_test

import (
	"net/http"
	"strings"
	"testing"
	"unsafe"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/kubebackend"
)

// Fiber overwrites a string's memory when its handler has returned.
func TestNewCopiesItsArguments(t *testing.T) {
	t.Parallel()
	buffer := []byte("http://127.0.0.1 test")
	server, namespace, _ := strings.Cut(unsafe.String(&buffer[0], len(buffer)), " ")
	p := &inProcess{api: newMock()}
	p.inject(func(_ http.ResponseWriter, r *http.Request) bool {
		if r.URL.Host != "127.0.0.1" || !strings.Contains(r.URL.Path, "/namespaces/test/") {
			t.Errorf("a request to %v", r.URL)
		}
		return false
	})
	b, err := kubebackend.New(t.Context(), &http.Client{Transport: p}, server, kubebackend.Options{Namespace: namespace})
	servertest.Must(t, err)
	defer b.Close()
	copy(buffer, "http://127.0.0.2 else")
	acquire(t, b, request("k", "id"))
}
