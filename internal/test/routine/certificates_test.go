package routine

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker/internal/test/servertest"
)

// The authority, the server's certificate and the client's are all replaced. This event needs
// servers of its own, and does not apply to the application's client, whose files we do not read.
func TestCertificatesRotate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	t.Run("redis", func(t *testing.T) {
		opts := servertest.RedisOptions{TLS: true, Args: []string{"--tls-auth-clients", "yes"}}
		rotateCertificates(t, servertest.Redis(t, opts), servertest.Redis(t, opts))
	})
	t.Run("etcd", func(t *testing.T) {
		opts := servertest.EtcdOptions{ClientCert: true}
		rotateCertificates(t, servertest.Etcd(t, opts), servertest.Etcd(t, opts))
	})
}

// rotateCertificates moves a client between two servers, each of which trusts only its own certificate.
func rotateCertificates(t *testing.T, old, renewed *servertest.Server) {
	t.Helper()
	dir := t.TempDir()
	install := func(name, source string) string {
		content, err := os.ReadFile(source)
		servertest.Must(t, err)
		path := filepath.Join(dir, name)
		servertest.Must(t, os.WriteFile(path, content, 0o600))
		return name + "=" + url.QueryEscape(path)
	}
	cert, key := old.CertFiles()
	rawURL := old.URL + "?" + install("ca", cert) + "&" + install("cert", cert) + "&" + install("key", key)
	s := newScene(t, subject{deployment: &deployment{url: rawURL}})
	reconnect := func(when string) {
		s.net.hangUp(anyAddress)
		if _, err := s.client.Inspect(s.ctx, "key"); err != nil {
			t.Errorf("%s: %v", when, err)
		}
	}

	cert, key = renewed.CertFiles()
	install("cert", cert)
	reconnect("with a new certificate and the old key")

	install("key", key)
	if _, err := s.open(); err == nil || strings.Contains(err.Error(), "etcds://") {
		t.Errorf("Open with a certificate that the server rejects = %v, want an error that does not blame the scheme", err)
	}

	install("ca", cert)
	s.net.route(old.Addr, renewed.Addr)
	reconnect("with the new files")
}
