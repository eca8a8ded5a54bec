package redisbackend_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

// certOf returns the path of a server's self-signed certificate.
func certOf(server *servertest.Server) string {
	return filepath.Join(filepath.Dir(server.Socket), "cert.pem")
}

// overTLS checks that a URL works only with TLS and trusted certificates.
func overTLS(t *testing.T, rawURL, params string) {
	t.Helper()
	refuses(t, rawURL, "certificate")
	scheme, servers, _ := strings.Cut(rawURL, "://")
	plain := map[string]string{"rediss+sentinel": "redis+sentinel", "rediss+cluster": "redis+cluster", "redlocks": "redlock"}[scheme]
	refuses(t, plain+"://"+servers, "if it requires TLS")
	l, other := openRedlock(t, rawURL+params), openRedlock(t, rawURL+params)
	for _, key := range []string{"a", "b", "c", "d"} { // in a cluster, on several servers
		lease := acquire(t, l, lasting(request(key), 3*time.Second))
		if _, err := other.Acquire(t.Context(), lasting(try(key), 3*time.Second)); !errors.Is(err, locker.ErrHeld) {
			t.Errorf("acquire of a held key: %v", err)
		}
		if _, err := l.Extend(t.Context(), lease); err != nil {
			t.Errorf("extend: %v", err)
		}
		release(t, l, lease)
	}
}

func TestSentinelTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	group := servertest.Sentinel(t, servertest.SentinelOptions{TLS: true})
	overTLS(t, group.URL, "?ca="+certOf(group.Members[0]))
}

func TestClusterTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	cluster := servertest.Cluster(t, servertest.ClusterOptions{TLS: true})
	overTLS(t, cluster.URL, "?ca="+certOf(cluster.Members[0]))
}

// The connection must not start in clear text if only the factory of a cluster client asks for TLS.
func TestClusterNewClientAddsTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	node := servertest.Cluster(t, servertest.ClusterOptions{TLS: true}).Members[0]
	cert, err := os.ReadFile(certOf(node))
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(cert)
	client := redis.NewClusterClient(&redis.ClusterOptions{
		Addrs: []string{node.Addr},
		NewClient: func(o *redis.Options) *redis.Client {
			o.TLSConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
			return redis.NewClient(o)
		},
	})
	acquire(t, onClient(t, client), request("k"))
}

func TestRedlockTLS(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	var hosts []string
	var authorities bytes.Buffer
	for range 3 {
		server := servertest.Redis(t, servertest.RedisOptions{TLS: true})
		cert, err := os.ReadFile(certOf(server))
		if err != nil {
			t.Fatal(err)
		}
		authorities.Write(cert)
		hosts = append(hosts, server.Addr)
	}
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, authorities.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	overTLS(t, "redlocks://"+strings.Join(hosts, ","), "?quarantine=4s&ca="+ca)
}

// An idle connection that the server has closed is replaced.
func TestTLSConnectionThatWasIdle(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	server := servertest.Redis(t, servertest.RedisOptions{TLS: true, Private: true, Args: []string{"--timeout", "1"}})
	l := open(t, strings.Replace(server.URL, "redis://", "rediss://", 1)+"?ca="+certOf(server))
	for range 3 {
		release(t, l, acquire(t, l, request("k")))
		<-time.NewTimer(2500 * time.Millisecond).C
	}
}
