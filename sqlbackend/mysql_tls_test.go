package sqlbackend_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// tlsServers offer TLS. MySQL generates a certificate by itself.
var tlsServers = map[string]starter{
	"MySQL": startMySQL,
	"MariaDB": func(t *testing.T, args ...string) database {
		t.Helper()
		return mysqlDatabase(t, servertest.MariaDB(t, servertest.MariaDBOptions{TLS: true, Args: args}))
	},
}

// tappedConn shows each write to a function, which may fail it.
type tappedConn struct {
	net.Conn
	tap func(p []byte) error
}

func (c tappedConn) Write(p []byte) (int, error) {
	if err := c.tap(p); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func tapWrites(tap func(p []byte) error) locker.Config {
	return locker.Config{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, addr)
		return tappedConn{conn, tap}, err
	}}
}

// sendsInTheClear takes a lock, and reports whether its key could be read on the way.
func sendsInTheClear(t *testing.T, url string) bool {
	t.Helper()
	const key = "payroll"
	var readable atomic.Bool
	b := open(t, url, tapWrites(func(p []byte) error {
		if bytes.Contains(p, []byte(key)) {
			readable.Store(true)
		}
		return nil
	}))
	servertest.Release(t, b, acquire(t, b, key))
	return readable.Load()
}

func TestMySQLTLSIsPreferred(t *testing.T) {
	servertest.Long(t)
	each(t, tlsServers, func(t *testing.T, d database) {
		url := "mysql://root@" + d.server.Addr + "/test?"
		for _, query := range []string{"", "tls=", "requireSSL=false", "verifyServerCertificate=false", "allowFallbackToPlaintext=false"} {
			if sendsInTheClear(t, url+query) {
				t.Errorf("%q: the key was sent in the clear", query)
			}
		}
		for _, query := range []string{
			"ssl-mode=DISABLED", "ssl_mode=disabled", "sslMode=disable", "tls=false", "tls=0", "useSSL=false", "ssl=false", "ssl_disabled=True",
		} {
			if !sendsInTheClear(t, url+query) {
				t.Errorf("%q has not turned TLS off", query)
			}
		}
		if !sendsInTheClear(t, "mysql://root@/test?socket="+d.server.Socket) {
			t.Error("a socket uses TLS")
		}
	})
}

func TestMySQLTLSIsNotRequired(t *testing.T) {
	servertest.Long(t)
	withoutTLS := map[string]starter{
		"MariaDB": startMariaDB,
		"MySQL":   func(t *testing.T, _ ...string) database { return startMySQL(t, "--tls-version=") },
	}
	each(t, withoutTLS, func(t *testing.T, d database) {
		if !sendsInTheClear(t, "mysql://root@"+d.server.Addr+"/test") {
			t.Error("the server offers TLS")
		}
	})
}

// The servers have only a cipher that Go lacks.
func TestMySQLTLSThatGoCannotSpeak(t *testing.T) {
	servertest.Long(t)
	withCipher := func(server, cipher string) starter {
		return func(t *testing.T, _ ...string) database {
			return tlsServers[server](t, "--tls-version=TLSv1.2", "--ssl-cipher="+cipher)
		}
	}
	servers := map[string]starter{
		"MariaDB": withCipher("MariaDB", "ECDHE-ECDSA-AES256-SHA384"),
		"MySQL":   withCipher("MySQL", "DHE-RSA-AES256-GCM-SHA384"),
	}
	each(t, servers, func(t *testing.T, d database) {
		url := "mysql://root@" + d.server.Addr + "/test?"
		for _, query := range []string{"", "tls=preferred", "sslMode=PREFERRED"} {
			_, err := locker.OpenLocker(t.Context(), url+query, locker.Config{})
			wantError(t, err, "ssl-mode=DISABLED")
			if errors.Is(err, locker.ErrUnavailable) {
				t.Errorf("%q: %v is reported as an outage", query, err)
			}
		}
		acquire(t, open(t, url+"ssl-mode=DISABLED", locker.Config{}), "k")
	})
}

// A proxy can pass on the server's offer of TLS, and then hang up. So can a server that is stopping.
func TestMySQLTLSHandshakeIsCutOff(t *testing.T) {
	servertest.Long(t)
	each(t, tlsServers, func(t *testing.T, d database) {
		hangUp := tapWrites(func(p []byte) error {
			if isClientHello := bytes.HasPrefix(p, []byte{22, 3, 1}); isClientHello {
				return io.EOF
			}
			return nil
		})
		url := "mysql://root@" + d.server.Addr + "/test"
		_, err := locker.OpenLocker(t.Context(), url, hangUp)
		wantError(t, err, "ssl-mode=DISABLED")
		if !errors.Is(err, locker.ErrUnavailable) {
			t.Errorf("got %v, want ErrUnavailable", err)
		}
		acquire(t, open(t, url+"?ssl-mode=DISABLED", hangUp), "k")
	})
}

func TestMySQLTLSOrNoKeyRetrieval(t *testing.T) {
	each(t, map[string]starter{"MySQL": startMySQL}, testKeyRetrieval) // MariaDB has no such login
}

func testKeyRetrieval(t *testing.T, d database) {
	d.exec(t, "CREATE USER app IDENTIFIED WITH caching_sha2_password BY 'secret'")
	d.exec(t, "GRANT ALL ON test.* TO app")
	acquire(t, open(t, d.url, locker.Config{}), "k")
	ca := filepath.Join(filepath.Dir(d.server.Socket), "data", "ca.pem")

	var fetched atomic.Bool
	watch := tapWrites(func(p []byte) error {
		if isKeyRequest := len(p) == 5 && p[0] == 1 && p[4] == 2; isKeyRequest {
			fetched.Store(true)
		}
		return nil
	})
	for _, tt := range []struct {
		host, query      string // the host is the server's address by default
		refused, fetches bool
	}{
		{query: "allowPublicKeyRetrieval=false", refused: true},
		{query: "allowPublicKeyRetrieval=false&useSSL=false", refused: true},
		{query: "allowPublicKeyRetrieval=false&ssl-mode=REQUIRED"},
		{query: "allowPublicKeyRetrieval=false&ssl-mode=VERIFY_CA&ca=" + ca},
		{host: "localhost", query: "allowPublicKeyRetrieval=false&socket=" + d.server.Socket},
		{query: "useSSL=false", fetches: true},
	} {
		d.exec(t, "FLUSH PRIVILEGES") // a login that the server has cached needs no key
		fetched.Store(false)
		url := "mysql://app:secret@" + cmp.Or(tt.host, d.server.Addr) + "/test?" + tt.query
		l, err := locker.OpenLocker(t.Context(), url, watch)
		if err == nil {
			_, err = l.Acquire(t.Context(), request("k"))
			check(t, l.Close())
		}
		if tt.refused {
			wantError(t, err, "ssl-mode=REQUIRED")
		} else {
			wantError(t, err, "is held")
		}
		if fetched.Load() != tt.fetches {
			t.Errorf("%s: fetched the key: %v, want %v", tt.query, fetched.Load(), tt.fetches)
		}
	}
}
