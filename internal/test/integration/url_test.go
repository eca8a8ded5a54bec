package integration

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/locker/locker"
	_ "github.com/locker/locker/filebackend"
	"github.com/locker/locker/internal/lockurl"
	"github.com/locker/locker/internal/test/servertest"
	_ "github.com/locker/locker/sqlbackend/mysql"
	_ "github.com/locker/locker/sqlbackend/postgres"
)

// variant is another spelling of a URL. ADDR, PORT, SOCKET and SOCKETDIR stand for the server's, and
// ENCODEDDIR is SOCKETDIR with percent-encoding.
type variant struct {
	url   string
	cause string // part of the error from Open, or sameLock
}

const sameLock = ""

// checkVariants holds a key through clean, and tries to acquire it through pasted forms of clean and
// through each variant.
func checkVariants(t *testing.T, server *servertest.Server, clean string, variants []variant) {
	_, port, _ := net.SplitHostPort(server.Addr)
	expand := strings.NewReplacer("ADDR", server.Addr, "PORT", port,
		"ENCODEDDIR", strings.ReplaceAll(filepath.Dir(server.Socket), "/", "%2F"),
		"SOCKETDIR", filepath.Dir(server.Socket), "SOCKET", server.Socket).Replace
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if addr != server.Addr && addr != server.Socket {
			t.Errorf("tried to dial %s, which is not the test's server", addr)
			return nil, net.ErrClosed
		}
		return new(net.Dialer).DialContext(ctx, network, addr)
	}
	acquire := func(t *testing.T, url string) error {
		l, err := locker.OpenLocker(t.Context(), expand(url), locker.Config{Dial: dial})
		if err != nil {
			return err
		}
		t.Cleanup(func() { _ = l.Close() })
		_, err = l.Acquire(t.Context(), locker.Request{Key: "k", ID: rand.Text(), TTL: timeout, NoWait: true})
		return err
	}
	if err := acquire(t, clean); err != nil {
		t.Fatal(err)
	}
	for _, format := range []string{" %s", "%s\n", "%s\r\n", `"%s"`, "'%s'", "%s/"} {
		variants = append(variants, variant{fmt.Sprintf(format, clean), sameLock})
	}
	space := sameLock
	if strings.HasPrefix(clean, "file:") || strings.HasPrefix(clean, "etcd:") {
		space = "ends in a space"
	}
	variants = append(variants, variant{clean + " ", space}, variant{clean + " # prod", space})
	for _, v := range append(variants, variant{`"` + clean, "quote"}) {
		t.Run(v.url, func(t *testing.T) {
			err := acquire(t, v.url)
			switch {
			case err == nil:
				t.Error("the key was granted twice")
			case errors.Is(err, locker.ErrHeld) != (v.cause == sameLock), !strings.Contains(err.Error(), v.cause):
				t.Errorf("got %v, want %s", err, cmp.Or(v.cause, "ErrHeld"))
			case strings.Count(err.Error(), "open: ") > 1:
				t.Errorf("the error is wrapped twice: %v", err)
			case strings.Contains(err.Error(), "s3cret"):
				t.Errorf("the error contains the password: %v", err)
			}
		})
	}
}

func TestURLsOfFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "locks")
	checkVariants(t, &servertest.Server{}, "file://"+dir, []variant{
		{"FILE:" + dir, sameLock},
		{dir, "file:///"},
	})
}

func TestURLsOfRedis(t *testing.T) {
	server := servertest.Redis(t, servertest.RedisOptions{Password: "s3cret"})
	checkVariants(t, server, "redis://:s3cret@ADDR/0", []variant{
		{"valkey://default:s3cret@ADDR ", sameLock},
		{"unix://:s3cret@SOCKET?db=0", sameLock},
		{"redis://:s3cret@ADDR?read_timeout=1s&max_retries=3&protocol=3&client_name=app", sameLock},
		{"redis://ADDR?password=s3cret&ssl=False&decode_responses=True&socket_timeout=5", sameLock},
		{"redis://:s3cret@ADDR?prefx=a", `"prefx"`},
		{"redis:ADDR", "missing //"},
		{"localhost:PORT", "no scheme"},
		{"redis://s3cret@ADDR", ":PASSWORD@"},
		{"redis://:s3cret#1@ADDR", "%23"},
		{"redis+cluster://ADDR,password=s3cret", "among its hosts"},
		{"redis+cluster://ADDR?addr=s3cret%40h", "addr must be host:port"},
	})
}

func TestURLsOfEtcd(t *testing.T) {
	servertest.Long(t)
	checkVariants(t, servertest.Etcd(t, servertest.EtcdOptions{Private: true}), "etcd://ADDR/app", []variant{
		{"etcd://ADDR,ADDR/app?dial_timeout=5", sameLock},
		{"etcd://ADDR/app,etcd://ADDR/app", "second scheme"},
		{"etcd://http://ADDR", "http://"},
		{"etcd:ADDR/app", "missing //"},
		{"etcd:/ADDR/app", "missing //"},
		{"etcd://ADDR/app&password=s3cret", "in its path"},
	})
}

// postgresVariants apply to both advisory locks and table locks.
func postgresVariants(scheme string) []variant {
	clean := scheme + "://postgres@ADDR/postgres"
	return []variant{
		{clean + "?pool_max_conns=5&schema=public&pgbouncer=true&keepalives=1", sameLock},
		{clean + "?search_path=information_schema", "does not separate locks"},
		{clean + "?search_path=public,information_schema&options=-c%20work_mem%3D8MB&statement_timeout=9000&TimeZone=UTC", sameLock},
		{scheme + "://ADDR/postgres?user=postgres&password=s3cret", sameLock},
		{scheme + "://postgres@ENCODEDDIR:PORT/postgres?max_idle_connection_lifetime=60", sameLock},
		{clean + "?prefx=a", `"prefx"`},
		{clean + "?connect_timeout=5s", "connect_timeout"},
		{clean + "&password=s3cret", "in its path"},
		{scheme + ":ADDR/postgres", "missing //"},
		{"jdbc:" + clean, `remove "jdbc:"`},
		{"postgres+tabel://postgres@ADDR/postgres", "unknown scheme"},
	}
}

func TestURLsOfPostgres(t *testing.T) {
	servertest.Long(t)
	server := servertest.Postgres(t, servertest.PostgresOptions{Private: true})
	const dsn = "host=127.0.0.1 port=PORT user=postgres dbname=postgres"
	t.Run("advisory", func(t *testing.T) {
		checkVariants(t, server, "postgres://postgres@ADDR/postgres", append(postgresVariants("postgres"), []variant{
			{"postgresql+psycopg://postgres@ADDR/postgres", sameLock},
			{dsn + " password='s3cret #1' options='-c work_mem=8MB' # prod", sameLock},
			{dsn + " gssencmode=disable", sameLock},
			{dsn + " gssencmode=require", "gssencmode must be"},
			{dsn + " host=SOCKETDIR", sameLock},
			{dsn + " password=s3cret prefx=a", `"prefx"`},
			{dsn + " dbname=missing", `"missing" does not exist`},
		}...))
	})
	t.Run("table", func(t *testing.T) {
		checkVariants(t, server, "postgres+table://postgres@ADDR/postgres", postgresVariants("postgresql+table"))
	})
}

func TestURLsOfMySQL(t *testing.T) {
	servertest.Long(t)
	checkVariants(t, servertest.MariaDB(t, servertest.MariaDBOptions{}), "mysql://root@ADDR/test", []variant{
		{"mysql+pymysql://root@ADDR/test?charset=utf8mb4", sameLock},
		{"mysql2://root@ADDR/test?pool=5&encoding=utf8mb4&reconnect=true", sameLock},
		{"mariadb+mariadbconnector://root@/test?socket=SOCKET", sameLock},
		{"mysql://root@localhost/test?socket=(SOCKET)&connect_timeout=30&pool_timeout=30", sameLock},
		{"mysql+pymysql://root@/test?unix_socket=SOCKET&read_timeout=30", sameLock},
		{"mysql://root@/test?socketPath=SOCKET&connectionLimit=5&timezone=Z", sameLock},
		{"mysql://root@ADDR/test?sslaccept=strict", "TLS"},
		{"mysql://root@ADDR/test?tabel=a", `"tabel"`},
		{"mysql://nobody:s3cret@ADDR/test", "denied"},
		{"mysql:ADDR/test", "missing //"},
		{"root:s3cret@tcp(ADDR)/test", "mysql://"},
		{"mysql://root:s3cret@tcp(ADDR)/test", "in place of tcp("},
	})
}

func TestMySQLRefusesHostBesideSocket(t *testing.T) {
	servertest.Long(t)
	server := servertest.MariaDB(t, servertest.MariaDBOptions{})
	for url, refused := range map[string]bool{
		"mysql://root@s3cret.invalid/test?socket=SOCKET":    true, // a mistyped password can end up in the host
		"mysql+mysqldb://root@ADDR/test?unix_socket=SOCKET": true, // MySQL's C library would use TCP
		"mysql://root@localhost/test?socket=SOCKET":         false,
		"mysql://root@LocalHost:3306/test?socket=SOCKET":    false,
		"mysql://root@/test?socket=SOCKET":                  false,
		"mysql://root@:3306/test?socket=SOCKET":             false,
		"mysql://root@ADDR/test":                            false,
	} {
		expanded := strings.NewReplacer("ADDR", server.Addr, "SOCKET", server.Socket).Replace(url)
		client, err := locker.Open(t.Context(), expanded)
		if !refused {
			servertest.Must(t, err)
			servertest.Must(t, client.Close())
		} else if err == nil || !strings.Contains(err.Error(), "both a socket and a host") || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%s: got %v, want a refusal with no part of the URL", url, err)
		}
	}
}

// The parser keeps its own list of this module's schemes. This test finds one that it lacks.
func TestURLErrorsNameTheImport(t *testing.T) {
	for _, scheme := range locker.Schemes() {
		if _, _, err := lockurl.Parse(scheme+"://h", nil); !strings.Contains(fmt.Sprint(err), "add import") {
			t.Errorf("%s: got %v, want the package to import", scheme, err)
		}
	}
}

var errOwnBackend = errors.New("the program's backend")

func init() { //nolint:gochecknoinits // schemes are registered once in a process
	locker.Register("valkeys", func(context.Context, locker.Config) (locker.Locker, error) {
		return nil, errOwnBackend
	})
}

func TestURLOfProgramsOwnScheme(t *testing.T) {
	if _, err := locker.Open(t.Context(), "valkeys:locks"); !errors.Is(err, errOwnBackend) {
		t.Errorf("got %v, want %v", err, errOwnBackend)
	}
}
