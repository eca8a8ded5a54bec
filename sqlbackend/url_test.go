package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/servertest"
)

func TestBadURLs(t *testing.T) {
	noDial := func(context.Context, string, string) (net.Conn, error) { return nil, errors.New("dialed") }
	for _, tt := range []struct{ url, want string }{
		{"mysql://u:secret@h", "no database"},
		{"mysql:///db", "no host"},
		{"mysql:h:3306/db", "missing //"},
		{"mysql://u:secret@a,b/db", "several hosts"},
		{"mysql://u@h/db&password=secret", "parameter"},
		{"mysql://u@h/db?tabel=secret", `"tabel"`},
		{"mysql://u@h/db?strict=true", `"strict"`},
		{"mysql://u@h/db?timeout=secret", `"timeout"`},
		{"mysql://u@h/db?tls=secret", `"tls"`},
		{"mysql://u@h/db?ssl-mode=secret", "ssl-mode must be"},
		{"mysql://u@h/db?table=a%60%3Bsecret", "invalid table"},
		{"postgres+table://u@h/db?table=a%22secret", "invalid table"},
		{"postgres+table://u:secret@h/db?poll=0", "poll must be"},
	} {
		_, err := locker.OpenLocker(t.Context(), tt.url, locker.Config{Dial: noDial})
		if err == nil || !strings.Contains(err.Error(), tt.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %q and no secret", tt.url, err, tt.want)
		}
	}
}

func TestMySQLURLs(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.MariaDB(t, servertest.MariaDBOptions{TLS: true, Args: []string{"--require-secure-transport"}})
	stranger := servertest.MariaDB(t, servertest.MariaDBOptions{TLS: true})
	ca := func(s *servertest.Server) string { return "ca=" + filepath.Join(filepath.Dir(s.Socket), "cert.pem") }
	acquire(t, open(t, "mariadb://root@/test?socket="+server.Socket, locker.Config{}), "k")
	for _, tt := range []struct{ query, want string }{
		{ca(server), "is held"},
		{ca(server) + "&server_name=other", "certificate"},
		{ca(server) + "&server_name=other&ssl-mode=VERIFY_CA", "is held"},
		{ca(stranger) + "&ssl-mode=VERIFY_CA", "certificate"},
		{"ssl-mode=REQUIRED", "is held"},
		{"tls=preferred&parseTime=true&charset=gbk&loc=Local&timeout=5s", "is held"},
		{"tls=true", "certificate"},
		{"ssl-mode=verify_identity", "certificate"},
	} {
		l, err := locker.OpenLocker(t.Context(), "mysql://root@"+server.Addr+"/test?"+tt.query, locker.Config{})
		if err == nil {
			_, err = l.Acquire(t.Context(), request("k"))
			check(t, l.Close())
		}
		wantError(t, err, tt.want)
		if errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("%s: %v is reported as an outage", tt.query, err)
		}
	}
}
