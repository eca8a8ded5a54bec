package sqlbackend_test

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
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
		{"mysql://h/db?password=secret&useSSL=true", "ssl-mode=VERIFY_IDENTITY"},
		{"mysql://h/db?password=secret&verifyServerCertificate=true", "ssl-mode=VERIFY_IDENTITY"},
		{"mysql://h/db?ssl-mode=REQUIRED&useSSL=false", "twice"},
		{"mysql://u:secret@h/db?password=secret", "both"},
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

// The advice for a JDBC URL is to remove "jdbc:". What is left must work, or name the next step.
func TestJDBCURL(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	d := startMariaDB(t)
	d.exec(t, "CREATE USER app@'127.0.0.1' IDENTIFIED BY 'secret'")
	d.exec(t, "GRANT ALL ON test.* TO app@'127.0.0.1'")
	url := "mysql://" + d.server.Addr + "/test?user=app&password=secret&serverTimezone=UTC&useUnicode=true" +
		"&characterEncoding=utf8&allowPublicKeyRetrieval=true&rewriteBatchedStatements=true"
	_, err := locker.OpenLocker(t.Context(), "jdbc:"+url, locker.Config{})
	wantError(t, err, `remove "jdbc:"`)
	for _, tls := range []string{"", "&useSSL=false", "&sslMode=PREFERRED", "&sslMode=disable"} {
		acquire(t, open(t, url+tls, locker.Config{}), "k"+tls)
	}
}

func TestReadOnlyRole(t *testing.T) {
	t.Parallel()
	d := startPostgres(t)
	held := acquire(t, open(t, d.url, locker.Config{}), "held")
	d.exec(t, "CREATE ROLE reader LOGIN IN ROLE pg_read_all_data")
	for _, tt := range []struct{ readOnly, cause string }{{"off", "GRANT"}, {"on", "read-only"}} {
		d.exec(t, "ALTER ROLE reader SET default_transaction_read_only = "+tt.readOnly)
		b := open(t, d.url+"&user=reader&pool=5", locker.Config{})
		if holding, err := b.Inspect(t.Context(), "held"); err != nil || holding.Token != held.Token {
			t.Errorf("Inspect = %+v, %v; want token %d", holding, err, held.Token)
		}
		_, err := b.Acquire(t.Context(), request("k"))
		wantError(t, err, tt.cause)
	}
}
