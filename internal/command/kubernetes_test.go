//go:build linux

package command

import (
	"bytes"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/locker/locker/internal/servertest"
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
	s := prepare(t, "/unused", "check", "--at-once", "12", server.URL)
	s.Env = append(s.Env, "CI=true")
	s.begin()
	<-s.done // the suite has its own watchdogs
	s.ends(0, " 0 failed")
	t.Log(s.output())

	left, err := server.Do(t.Context(), http.MethodGet, "/apis/coordination.k8s.io/v1/namespaces/default/leases", "")
	servertest.Must(t, err)
	if n := bytes.Count(left, []byte(`"uid"`)); n > 0 {
		t.Errorf("check left %d Leases: %.2000s", n, left)
	}
	metrics, err := server.Do(t.Context(), http.MethodGet, "/metrics", "")
	servertest.Must(t, err)
	counter := regexp.MustCompile(`apiserver_request_total{code="201",[^}]*dry_run="",[^}]*resource="leases"[^}]*verb="POST"[^}]*} (\d+)`)
	created, _ := strconv.Atoi(string(counter.FindSubmatch(metrics)[1]))
	t.Logf("check created %d Leases", created)
	if created > 1000 {
		t.Error("that is too many for a shared cluster")
	}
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
