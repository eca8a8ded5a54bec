package servertest

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// KubeServer is a kube-apiserver with RBAC on a private etcd. There are no nodes and no controllers.
// Its URL belongs to a service account that may use the Leases of the namespace "default".
type KubeServer struct {
	*Server
	Etcd *Server

	admin      *http.Client
	adminToken string
	common     []string // the part of the command line that all API servers of the cluster share
}

// Kubernetes starts a server that is stopped when the test ends. It skips the test outside the long
// tier, or if kube-apiserver is missing.
func Kubernetes(tb testing.TB) *KubeServer {
	tb.Helper()
	Long(tb)
	var k *KubeServer
	use(tb, "kubernetes", func(ctx context.Context) (_ *Server, err error) {
		if k, err = StartKubernetes(ctx); err != nil {
			return nil, err
		}
		tb.Cleanup(func() {
			if err := k.Etcd.Stop(); err != nil {
				tb.Error(err)
			}
		})
		return k.Server, nil
	})
	return k
}

// StartKubernetes starts a private server. The caller stops it.
func StartKubernetes(ctx context.Context) (*KubeServer, error) {
	program, err := kubeProgram()
	if err != nil {
		return nil, err
	}
	cert, err := newCertificate()
	if err != nil {
		return nil, err
	}
	trust := &tls.Config{RootCAs: cert.pool, MinVersion: tls.VersionTLS12}
	k := &KubeServer{
		admin:      &http.Client{Transport: &http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}},
		adminToken: rand.Text(),
	}
	if k.Etcd, err = StartEtcd(ctx, EtcdOptions{Private: true}); err != nil {
		return nil, err
	}
	k.Server, err = k.startAPIServer(ctx, func(dir string) ([]string, error) {
		tokens, signingKey := filepath.Join(dir, "tokens.csv"), filepath.Join(dir, "accounts.pem")
		err := errors.Join(cert.write(certFile(dir), keyFile(dir)), writeSigningKey(signingKey),
			os.WriteFile(tokens, []byte(k.adminToken+",admin,1,system:masters\n"), 0o600))
		k.common = []string{
			program, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
			"--tls-cert-file=" + certFile(dir), "--tls-private-key-file=" + keyFile(dir),
			"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
			"--token-auth-file=" + tokens, "--authorization-mode=RBAC", "--service-account-issuer=https://127.0.0.1",
			"--service-account-key-file=" + signingKey, "--service-account-signing-key-file=" + signingKey,
		}
		return []string{"--etcd-servers=http://" + k.Etcd.Addr}, err
	})
	if err != nil {
		return nil, errors.Join(err, k.Etcd.Stop())
	}
	k.TLS = trust
	if k.URL, err = k.Grant(ctx, "default", "get", "list", "watch", "create", "update", "delete"); err != nil {
		return nil, errors.Join(err, k.Stop())
	}
	return k, nil
}

// startAPIServer starts an API server with the flags that prepare returns.
func (k *KubeServer) startAPIServer(ctx context.Context, prepare func(dir string) ([]string, error)) (*Server, error) {
	var addr string
	return start(ctx, kind{
		name: "kubernetes",
		prepare: func(dir string, port int) ([]string, error) {
			addr = "127.0.0.1:" + strconv.Itoa(port)
			flags, err := prepare(dir)
			return slices.Concat(k.common, flags, []string{"--secure-port=" + strconv.Itoa(port)}), err
		},
		ready: func(ctx context.Context, _ string) error {
			_, err := k.send(ctx, k.adminToken, http.MethodGet, "https://"+addr+"/readyz", "")
			if err != nil {
				awaitNextProbe(ctx)
			}
			return err
		},
	})
}

// KubeReplica is another API server of a cluster. It accepts the same certificate authority and tokens.
type KubeReplica struct {
	*Server
	// EtcdLink is the proxy through which it reaches etcd. Pausing that cuts it off.
	EtcdLink *Server

	cluster *KubeServer
}

// AddReplica starts another API server, which is stopped when the test ends.
func (k *KubeServer) AddReplica(tb testing.TB) *KubeReplica {
	tb.Helper()
	r := &KubeReplica{EtcdLink: EtcdProxy(tb, k.Etcd, "gateway"), cluster: k}
	r.Server = use(tb, "kubernetes", func(ctx context.Context) (*Server, error) {
		return k.startAPIServer(ctx, func(string) ([]string, error) {
			return []string{"--etcd-servers=http://" + r.EtcdLink.Addr, "--shutdown-send-retry-after"}, nil
		})
	})
	return r
}

// Drain begins a shutdown, and returns when the replica replies to new requests with 429. A request that
// never ends keeps it in that state for a minute.
func (r *KubeReplica) Drain(tb testing.TB) {
	tb.Helper()
	k, namespaces := r.cluster, "https://"+r.Addr+"/api/v1/namespaces"
	body, upload := io.Pipe()
	req, err := http.NewRequestWithContext(tb.Context(), http.MethodPost, namespaces, body)
	Must(tb, err)
	req.Header = http.Header{"Authorization": {"Bearer " + k.adminToken}, "Content-Type": {"application/json"}, "Expect": {"100-continue"}}
	transport := &http.Transport{TLSClientConfig: k.TLS.Clone(), ExpectContinueTimeout: startTimeout}
	var uploading sync.WaitGroup
	uploading.Go(func() {
		if resp, err := transport.RoundTrip(req); err == nil {
			_ = resp.Body.Close()
		}
	})
	tb.Cleanup(func() {
		upload.CloseWithError(context.Canceled)
		uploading.Wait()
	})
	_, err = io.WriteString(upload, "{") // returns once the server reads the body
	Must(tb, err)
	Must(tb, r.current.cmd.Process.Signal(syscall.SIGTERM))
	Eventually(tb, "the API server drains", func() bool {
		awaitNextProbe(tb.Context())
		_, err := k.send(tb.Context(), k.adminToken, http.MethodGet, namespaces, "")
		return err != nil && strings.Contains(err.Error(), "429 Too Many Requests")
	})
}

// Stop stops the API server and its etcd.
func (k *KubeServer) Stop() error { return errors.Join(k.Server.Stop(), k.Etcd.Stop()) }

// Do sends a request as the administrator and returns the reply. The body is JSON or YAML.
// A PATCH is a server-side apply if the path has a fieldManager, and a merge patch otherwise.
func (k *KubeServer) Do(ctx context.Context, method, path, body string) ([]byte, error) {
	return k.send(ctx, k.adminToken, method, "https://"+k.Addr+path, body)
}

// Grant creates a namespace with a service account "locker" that has the given verbs on its Leases,
// and returns the URL of that account. The verbs must include "get".
func (k *KubeServer) Grant(ctx context.Context, namespace string, verbs ...string) (string, error) {
	rbac := "/apis/rbac.authorization.k8s.io/v1/namespaces/" + namespace
	for _, object := range []struct{ path, fields string }{
		{"/api/v1/namespaces/" + namespace, "apiVersion: v1, kind: Namespace"},
		{"/api/v1/namespaces/" + namespace + "/serviceaccounts/locker", "apiVersion: v1, kind: ServiceAccount"},
		{rbac + "/roles/locker", "apiVersion: rbac.authorization.k8s.io/v1, kind: Role, " +
			"rules: [{apiGroups: [coordination.k8s.io], resources: [leases], verbs: [" + strings.Join(verbs, ", ") + "]}]"},
		{rbac + "/rolebindings/locker", "apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, " +
			"roleRef: {kind: Role, name: locker}, subjects: [{kind: ServiceAccount, name: locker}]"},
	} {
		body := "{metadata: {name: " + path.Base(object.path) + "}, " + object.fields + "}"
		if _, err := k.Do(ctx, http.MethodPatch, object.path+"?fieldManager=servertest", body); err != nil {
			return "", err
		}
	}
	return k.Login(ctx, namespace, "locker")
}

// Login writes a new token of a service account to a file, and returns a URL that uses it. It waits
// until the account may get Leases, because a new RoleBinding takes a moment to apply.
func (k *KubeServer) Login(ctx context.Context, namespace, account string) (string, error) {
	return k.LoginFor(ctx, namespace, account, "absent")
}

// LoginFor is like Login for an account that may get only the named Lease, which must not exist yet.
func (k *KubeServer) LoginFor(ctx context.Context, namespace, account, lease string) (string, error) {
	reply, err := k.Do(ctx, http.MethodPost, "/api/v1/namespaces/"+namespace+"/serviceaccounts/"+account+"/token",
		"spec: {expirationSeconds: 86400}")
	if err != nil {
		return "", err
	}
	var issued struct{ Status struct{ Token string } }
	if err := json.Unmarshal(reply, &issued); err != nil {
		return "", err
	}
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	probe := "https://" + k.Addr + "/apis/coordination.k8s.io/v1/namespaces/" + namespace + "/leases/" + lease
	for ; ; awaitNextProbe(ctx) {
		if _, err := k.send(ctx, issued.Status.Token, http.MethodGet, probe, ""); errors.Is(err, os.ErrNotExist) {
			break
		} else if ctx.Err() != nil {
			return "", err
		}
	}
	file := filepath.Join(k.guard.folder, "token-"+rand.Text())
	query := url.Values{"server": {"https://" + k.Addr}, "ca": {certFile(k.guard.folder)}, "token_file": {file}}
	return "kubernetes://" + namespace + "?" + query.Encode(), os.WriteFile(file, []byte(issued.Status.Token), 0o600)
}

// send returns the body of a successful reply. The error for a 404 matches [os.ErrNotExist].
func (k *KubeServer) send(ctx context.Context, token, method, target, body string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, method, target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	contentType := "application/yaml"
	if method == http.MethodPatch {
		contentType = "application/merge-patch+json"
		if req.URL.Query().Has("fieldManager") {
			contentType = "application/apply-patch+yaml"
		}
	}
	req.Header = http.Header{"Authorization": {"Bearer " + token}, "Content-Type": {contentType}}
	resp, err := k.admin.Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	reply, err := io.ReadAll(resp.Body)
	switch {
	case resp.StatusCode == http.StatusNotFound:
		err = fmt.Errorf("%s %s: %w", method, req.URL.Path, os.ErrNotExist)
	case resp.StatusCode >= http.StatusMultipleChoices:
		err = fmt.Errorf("%s %s: %s: %s", method, req.URL.Path, resp.Status, reply)
	}
	return reply, err
}

// awaitNextProbe spaces out probes, whose TLS handshakes would slow down a starting server.
func awaitNextProbe(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 100*time.Millisecond)
	defer cancel()
	<-ctx.Done()
}

// writeSigningKey writes a key for service account tokens. The server cannot read it in PKCS #8.
func writeSigningKey(file string) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return err
	}
	return os.WriteFile(file, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}), 0o600)
}

// kubeProgram finds kube-apiserver beside etcd, where make builds both, or in PATH.
func kubeProgram() (string, error) {
	etcd, err := etcdProgram()
	if err != nil {
		return "", err
	}
	return lookPath("make bin/kube-apiserver", filepath.Join(filepath.Dir(etcd), "kube-apiserver"), "kube-apiserver")
}
