//go:build linux

package command

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/locker/locker/internal/test/servertest"
)

// Anyone can get a certificate from the system's authorities, so it must name the host. This test runs
// the command because a process reads those authorities only once.
func TestPostgresRefusesAnotherHostsCertificate(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	const named, other = "127.0.0.1", "127.0.0.2" // the certificate has only the first
	server := servertest.Postgres(t, servertest.PostgresOptions{
		TLS:  true,
		Args: []string{"-c", "listen_addresses=" + named + "," + other},
	})
	admin, err := pgx.Connect(t.Context(), server.URL)
	servertest.Must(t, err)
	defer admin.Close(t.Context())
	var data string
	servertest.Must(t, admin.QueryRow(t.Context(), "SHOW data_directory").Scan(&data))
	authority := filepath.Join(data, "server.crt")

	for _, scheme := range []string{"postgres", "postgres+table"} {
		t.Run(scheme, func(t *testing.T) {
			run := func(host, params string) *started {
				addr := strings.Replace(server.Addr, named, host, 1)
				url := scheme + "://postgres@" + addr + "/postgres?sslmode=verify-ca" + params
				s := prepare(t, t.TempDir(), "run", "--url", url, "--key", "k", "--", "true")
				s.Env = append(s.Env, "SSL_CERT_FILE="+authority, "PGSSLROOTCERT=", "HOME="+t.TempDir())
				s.begin()
				return s
			}
			run(named, "").ends(0, "")
			run(other, "&sslrootcert="+authority).ends(0, "")
			run(other, "").ends(exitUsage, "not "+other)
		})
	}
}
