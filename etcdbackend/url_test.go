package etcdbackend_test

import (
	"context"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

// silentAddr returns an address that accepts connections and never replies.
func silentAddr(t *testing.T) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	return listener.Addr().String()
}

// refusingAddr returns an address that nothing listens on. It is the local end of a connection,
// which keeps other servers from taking the port.
func refusingAddr(t *testing.T) string {
	conn, err := net.Dial("tcp", silentAddr(t))
	must(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn.LocalAddr().String()
}

func TestBadURLs(t *testing.T) {
	t.Parallel()
	addr := silentAddr(t)
	for _, test := range []struct{ url, text string }{
		{"etcd://HOST?pasword=s3cret", `"pasword" (supported: ca, cert, dial_timeout, key, server_name, skip_verify)`},
		{"etcd://HOST?dial_timeout=soon", "dial_timeout must be a positive duration"},
		{"etcd://HOST?dial_timeout=1s&dial_timeout=2s", "dial_timeout is given 2 times"},
		{"etcd://user@HOST", "a user without a password"},
		{"etcd://:s3cret@HOST", "a password without a user"},
		{"etcd://HOST?ca=x", "etcds://"},
		{"etcds://HOST?ca=/does/not/exist", "ca: no such file"},
		{"etcds://HOST?cert=x", "must be given together"},
		{"etcds://HOST?cert=/does/not&key=/exist", "cert and key"},
		{"etcd://HOST/" + strings.Repeat("x", 300), "256 bytes"},
		{"etcd://HOST/a%0ab", "control character"},
	} {
		wantPermanent(t, openError(t, strings.Replace(test.url, "HOST", addr, 1)), test.text)
	}
}

func TestUnreachable(t *testing.T) {
	t.Parallel()
	silent, refusing := silentAddr(t), refusingAddr(t)
	tests := []struct{ url, text string }{
		{"etcd://" + refusing, "connection refused"},
		{"etcd://" + refusing + "," + refusingAddr(t), "check hosts and ports"},
		{"etcd://user:s3cret@" + refusing, "connection refused"},
		{"etcd://" + silent, "no gRPC greeting"},
		{"etcd://user:s3cret@" + silent, "no gRPC greeting"},
		{"etcds://" + silent, "TLS handshake failed"},
	}
	concurrently(t, len(tests), func(i int) error {
		wantUnavailable(t, openError(t, tests[i].url+"?dial_timeout=1s"), tests[i].text)
		return nil
	})
}

func TestOpenEndsWithItsContext(t *testing.T) {
	t.Parallel()
	for _, user := range []string{"", "user:s3cret@"} {
		start := time.Now()
		rawURL := "etcd://" + user + silentAddr(t) + "?dial_timeout=1m"
		_, err := locker.OpenLocker(within(t, 100*time.Millisecond), rawURL, locker.Config{})
		wantIs(t, err, context.DeadlineExceeded)
		wantUnavailable(t, err, "")
		if took := time.Since(start); took > 2*time.Second {
			t.Errorf("Open returned after %v", took)
		}
	}
}

func TestOneOfThreeEndpointsWorks(t *testing.T) {
	t.Parallel()
	f := private(t)
	// A request that waited for the silent endpoint would take a minute.
	b := open(t, "etcd://"+refusingAddr(t)+","+silentAddr(t)+","+f.server.Addr+"/"+f.prefix+"?dial_timeout=1m")
	for range 10 {
		ctx := within(t, 5*time.Second)
		lease, err := b.Acquire(ctx, try("k"))
		must(t, err)
		must(t, b.Release(ctx, lease))
	}
	f.wantClean(b)
}

func TestTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	// With the race detector, loading the roots can use up the time limit of the first handshake.
	must(t, errOf(x509.SystemCertPool()))
	server := servertest.Etcd(t, servertest.EtcdOptions{ClientCert: true})
	cert, key := server.CertFiles()
	otherCA, _ := servertest.Etcd(t, servertest.EtcdOptions{TLS: true}).CertFiles()
	withCert := server.URL + "?cert=" + cert + "&key=" + key
	for _, params := range []string{"&ca=" + cert, "&server_name=localhost&ca=" + cert, "&skip_verify=true"} {
		cycle(t, open(t, withCert+params), "k")
	}
	client := newClient(t, clientv3.Config{Endpoints: []string{server.Addr}, TLS: server.TLS})
	b, err := etcdbackend.New(t.Context(), client, etcdbackend.Options{})
	must(t, err)
	cycle(t, b, "k")
	must(t, b.Close())

	wantPermanent(t, openError(t, withCert), "set URL parameter ca")
	wantPermanent(t, openError(t, withCert+"&ca="+otherCA), "set URL parameter ca")
	wantPermanent(t, openError(t, withCert+"&ca="+key), "no PEM certificate")
	wantPermanent(t, openError(t, withCert+"&server_name=other.test&ca="+cert), "server_name")
	wantPermanent(t, openError(t, "etcds://user:s3cret@"+server.Addr+"?dial_timeout=1s"), "set URL parameter ca")
	// In these cases the client may see nothing but a closed connection.
	wantMessage(t, openError(t, server.URL+"?ca="+cert), "cert and key")
	wantMessage(t, openError(t, "etcd://"+server.Addr), "etcds://")
	wantMessage(t, openError(t, "etcds://"+shared(t).server.Addr+"?dial_timeout=1s"), "etcd://")
}
