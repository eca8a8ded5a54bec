package routine

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// identity is a self-signed certificate. Each side presents it, and trusts nothing else.
type identity struct{ certFile, keyFile string }

func newIdentity(t *testing.T) identity {
	t.Helper()
	dir := t.TempDir()
	id := identity{filepath.Join(dir, "cert"), filepath.Join(dir, "key")}
	renewIdentities(t, id)
	return id
}

func renewIdentities(t *testing.T, ids ...identity) {
	t.Helper()
	cert, key := servertest.Certificate(t)
	for _, id := range ids {
		servertest.Must(t, os.WriteFile(id.certFile, cert, 0o600))
		servertest.Must(t, os.WriteFile(id.keyFile, key, 0o600))
	}
}

func TestPostgresCertificatesRotate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Postgres(t, servertest.PostgresOptions{
		TLS:  true,
		Args: []string{"-c", "ssl_ca_file=server.crt"},
		HBA:  "local all all trust\nhostssl all all 127.0.0.1/32 trust clientcert=verify-ca\nhostnossl all all 127.0.0.1/32 trust\n",
	})
	admin := openDB(t, "pgx", server.URL)
	var data string
	servertest.Must(t, admin.QueryRowContext(t.Context(), "SHOW data_directory").Scan(&data))
	client, ca := newIdentity(t), newIdentity(t)
	rotate := func() {
		renewIdentities(t, client, ca, identity{filepath.Join(data, "server.crt"), filepath.Join(data, "server.key")})
		exec(t, admin, "SELECT pg_reload_conf()")
	}
	for _, mode := range []string{"verify-full", "verify-ca"} {
		url := strings.Replace(server.URL, "disable", mode, 1) +
			"&sslrootcert=" + ca.certFile + "&sslcert=" + client.certFile + "&sslkey=" + client.keyFile
		playRotation(t, url, ca, rotate)
		playRotation(t, tableURL(url), ca, rotate)
	}
}

func TestMariaDBCertificatesRotate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	id := newIdentity(t)
	server := servertest.MariaDB(t, servertest.MariaDBOptions{
		Args: []string{"--ssl-ca=" + id.certFile, "--ssl-cert=" + id.certFile, "--ssl-key=" + id.keyFile},
	})
	admin := openDB(t, "mysql", "root@tcp("+server.Addr+")/test")
	exec(t, admin, "CREATE USER app@'127.0.0.1' REQUIRE X509", "GRANT ALL ON test.* TO app@'127.0.0.1'")
	for _, mode := range []string{"VERIFY_IDENTITY", "VERIFY_CA"} {
		url := "mysql://app@" + server.Addr + "/test?ssl-mode=" + mode + "&ca=" + id.certFile + "&cert=" + id.certFile + "&key=" + id.keyFile
		playRotation(t, url, id, func() {
			renewIdentities(t, id)
			exec(t, admin, "FLUSH SSL")
		})
	}
}

// playRotation makes a client reconnect after a rotation, and again while its CA file is half-written.
func playRotation(t *testing.T, url string, ca identity, rotate func()) {
	t.Helper()
	rotateAndWait := func() {
		rotate()
		servertest.Eventually(t, "the server has the new certificate", func() bool {
			c, err := locker.Open(t.Context(), url)
			return err == nil && c.Close() == nil
		})
	}
	rotateAndWait()
	s := newScene(t, subject{deployment: &deployment{url: url}})
	reconnect := func() { s.net.hangUp(anyAddress) }
	rotateAndWait()
	servertest.Must(t, acquireFreeKey(s, s.keys+"rotated", reconnect))
	servertest.Must(t, os.Truncate(ca.certFile, 100))
	servertest.Must(t, acquireFreeKey(s, s.keys+"half-written", reconnect))
}
