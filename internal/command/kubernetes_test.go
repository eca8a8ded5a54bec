//go:build linux

package command

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

func TestKubernetesIsBuiltIn(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer server.Close()
	run(t, "/unused", "show", "--url", "kubernetes://jobs?server="+server.URL).ends(69, "HTTP 503")
}

func TestCheckOnKubernetes(t *testing.T) {
	server := servertest.Kubernetes(t)
	leases := func() int {
		list, err := server.Do(t.Context(), http.MethodGet, "/apis/coordination.k8s.io/v1/namespaces/default/leases", "")
		servertest.Must(t, err)
		return bytes.Count(list, []byte(`"uid"`))
	}
	check := prepare(t, "/unused", "check", server.URL)
	check.Env = append(check.Env, "CI=true")
	most := 0
	servertest.RunCheck(t, check.Cmd, func() bool {
		most = max(most, leases())
		return most > 30
	})
	t.Logf("the namespace had up to %d Leases", most)
	if left := leases(); left > servertest.CheckStragglers() || most > 500 {
		t.Errorf("check had %d Leases at once, and left %d", most, left)
	}
}

// The test is not parallel, because an API server that starts keeps the processors busy.
func TestSignalLimitsTheReleaseOnKubernetes(t *testing.T) {
	server := servertest.Kubernetes(t)
	testSignalLimitsTheRelease(t, server.Server, server.URL)
}

// TestCronJobOutlastsRestart runs the documented command while the API server is down.
func TestCronJobOutlastsRestart(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/kubernetes.md")
	servertest.Must(t, err)
	documented := regexp.MustCompile(`command: \[locker, (.*), /report\]`).FindSubmatch(page)[1]
	var requests atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	defer server.Close()
	line := strings.Replace(string(documented), `"kubernetes://"`, "kubernetes://jobs?server="+server.URL, 1)
	s := start(t, "/unused", append(strings.Split(line, ", "), "true")...)
	eventually(t, "the command keeps connecting", func() bool { return requests.Load() > 10 })
	s.stop()
}
