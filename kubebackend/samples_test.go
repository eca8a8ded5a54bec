package kubebackend_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/compat/sample"
	"github.com/locker/locker/internal/test/servertest"
)

// Each line of a sample is a Lease. The server dates it when it is loaded, which renews a ticket.
func TestSamples(t *testing.T) {
	const leases = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
	server := servertest.Kubernetes(t)
	sample.Run(t, "kubernetes", func(t *testing.T, s sample.Sample) sample.Store {
		_, err := server.Do(t.Context(), http.MethodDelete, leases, "")
		servertest.Must(t, err)
		for lease := range strings.Lines(s.Data) {
			_, err := server.Do(t.Context(), http.MethodPost, leases+"?fieldManager=locker", lease)
			servertest.Must(t, err)
		}
		return sample.Store{URL: server.URL}
	})
}
