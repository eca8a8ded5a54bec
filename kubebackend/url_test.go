package kubebackend_test

import (
	"context"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/kubebackend"
)

func open(t *testing.T, rawURL string, cfg locker.Config) *kubebackend.Backend {
	t.Helper()
	l, err := locker.OpenLocker(t.Context(), rawURL, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l.(*kubebackend.Backend)
}

func writeFile(t *testing.T, name, content string) {
	t.Helper()
	if err := os.WriteFile(name, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
}

func TestInPod(t *testing.T) {
	var last atomic.Pointer[http.Request]
	api := newMock()
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		last.Store(r)
		w.Header().Set("Connection", "close") // so that each request verifies the certificate
		api.ServeHTTP(w, r)
	}))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	defer server.Close()
	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	dir := t.TempDir()
	token, ca := filepath.Join(dir, "token"), filepath.Join(dir, "ca.crt")
	writeFile(t, token, "first\n")
	writeFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})))
	writeFile(t, filepath.Join(dir, "namespace"), "own")
	expect := func(b *kubebackend.Backend, namespace, authorization string) {
		t.Helper()
		if _, err := b.Inspect(t.Context(), "key"); err != nil {
			t.Fatal(err)
		}
		r := last.Load()
		if got := r.Header.Get("Authorization"); got != authorization || !strings.Contains(r.URL.Path, "/namespaces/"+namespace+"/") {
			t.Errorf("requested %s with %q, want namespace %s with %q", r.URL.Path, got, namespace, authorization)
		}
	}

	account := "?token_file=" + url.QueryEscape(token)
	var dials atomic.Int32
	b := open(t, "kubernetes://"+account, locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		dials.Add(1)
		return new(net.Dialer).DialContext(ctx, network, addr)
	}})
	expect(b, "own", "Bearer first")
	if dials.Load() == 0 {
		t.Error("Config.Dial was not used")
	}
	writeFile(t, token, "second")
	expect(b, "own", "Bearer second")
	expect(open(t, "kubernetes://other"+account, locker.Config{}), "other", "Bearer second")
	expect(open(t, "kubernetes://other?server="+server.URL+"&ca="+url.QueryEscape(ca), locker.Config{}), "other", "")

	if _, err := locker.Open(t.Context(), "kubernetes://other?server="+server.URL); err == nil || errors.Is(err, locker.ErrUnavailable) {
		t.Errorf("Open with an untrusted certificate = %v, want an error that is not an outage", err)
	}
	writeFile(t, ca, "") // as while it is being replaced
	expect(b, "own", "Bearer second")
	otherCA, _ := servertest.Certificate(t)
	writeFile(t, ca, string(otherCA))
	if _, err := b.Inspect(t.Context(), "key"); err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Errorf("Inspect after ca.crt changed = %v, want the new file to be read", err)
	}
}

func TestOpenErrors(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	other := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch strings.Split(r.URL.Path, "/")[1] {
		case "page":
			_, _ = io.WriteString(w, "<html>")
		case "moved":
			http.Redirect(w, r, "/undated", http.StatusFound)
		case "undated":
			w.Header()["Date"] = nil
			writeStatus(w, http.StatusNotFound, "not found")
		default:
			http.NotFound(w, r)
		}
	}))
	defer other.Close()
	addr := other.Listener.Addr().String()
	for rest, want := range map[string]string{
		"//jobs":                                     "run kubectl proxy",
		"jobs":                                       "missing //",
		"//jobs?server=":                             "server is empty",
		"//jobs?sever=hunter2":                       "sever",
		"//jobs/prefix":                              "a user or a path",
		"//u:hunter2@jobs":                           "a user or a path",
		"//jobs?clock_skew=-1s":                      "clock_skew",
		"//?server=http://ADDR":                      "namespace is empty",
		"//Jobs?server=http://ADDR":                  "lower-case",
		"//jobs?server=ADDR":                         "must be https://host:port",
		"//jobs?server=http://u:hunter2%40ADDR":      "without a user",
		"//jobs?server=http://ADDR&token_file=a":     "need an https server",
		"//a?server=https://ADDR&token_file=hunter2": "cannot open the token file",
		"//jobs?server=https://ADDR":                 "HTTP response to HTTPS client",
		"//jobs?server=http://ADDR":                  "not from a Kubernetes API server",
		"//jobs?server=http://ADDR/page":             "not from a Kubernetes API server",
		"//jobs?server=http://ADDR/moved":            "HTTP 302",
		"//jobs?server=http://ADDR/undated":          "no Date header",
	} {
		_, err := locker.Open(t.Context(), "kubernetes:"+strings.ReplaceAll(rest, "ADDR", addr))
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "hunter2") || errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("Open(kubernetes:%s) = %v, want %q, no secret and no outage", rest, err, want)
		}
	}
}

func TestClockSkewDelaysExpiry(t *testing.T) {
	server := startMock()
	defer server.Close()
	expiry := func(params string) time.Duration {
		return open(t, "kubernetes://jobs?server="+server.URL+params, locker.Config{}).Capabilities().Expiry
	}
	if usual, skewed := expiry(""), expiry("&clock_skew=5s"); skewed < usual+4500*time.Millisecond {
		t.Errorf("Expiry is %v with clock_skew=5s and %v by default", skewed, usual)
	}
	// The sum of this skew and the resolution would overflow, and locks would expire at once.
	if _, err := locker.Open(t.Context(), "kubernetes://jobs?clock_skew=2562047h47m16s&server="+server.URL); err == nil || !strings.Contains(err.Error(), "at most 1h") {
		t.Errorf("Open with a huge clock_skew = %v, want an error that gives the limit", err)
	}
}
