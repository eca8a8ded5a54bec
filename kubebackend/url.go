package kubebackend

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/backend"
	"github.com/locker/locker/internal/backend/urlparam"
)

func init() { backend.Register(scheme, openURL) }

// accountDir is where Kubernetes mounts a pod's service account.
const accountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

var errNotInPod = errors.New("not in a pod (KUBERNETES_SERVICE_HOST is not set): " +
	"run kubectl proxy and add ?server=http://127.0.0.1:8001 to the URL")

func openURL(ctx context.Context, cfg locker.Config) (locker.Locker, error) {
	opts := Options{Namespace: cfg.URL.Host, Logger: cfg.Logger}
	var server, tokenFile string
	var tls urlparam.TLS
	params := urlparam.Set{
		"server":     urlparam.String(&server),
		"token_file": urlparam.String(&tokenFile),
		"clock_skew": urlparam.Duration(&opts.ClockSkew),
	}
	tls.AddTo(params)
	if err := params.Parse(cfg.URL.Query()); err != nil {
		return nil, err
	}
	switch host := os.Getenv("KUBERNETES_SERVICE_HOST"); {
	case cfg.URL.User != nil || strings.Trim(cfg.URL.Path, "/") != "":
		return nil, errors.New("the URL has a user or a path: write kubernetes://NAMESPACE")
	case strings.HasPrefix(strings.ToLower(server), "http:") && (tokenFile != "" || tls != urlparam.TLS{}):
		return nil, errors.New("token_file and the TLS parameters need an https server")
	case server != "": // the pod's token is never sent to a server that the URL names
	case cfg.URL.Query().Has("server"):
		return nil, errors.New("URL parameter server is empty")
	case host == "":
		return nil, errNotInPod
	default:
		server = "https://" + net.JoinHostPort(host, cmp.Or(os.Getenv("KUBERNETES_SERVICE_PORT"), "443"))
		tokenFile = cmp.Or(tokenFile, accountDir+"/token")
		tls.CA = cmp.Or(tls.CA, filepath.Join(filepath.Dir(tokenFile), "ca.crt"))
	}
	if tokenFile != "" {
		if _, err := readToken(tokenFile); err != nil {
			return nil, fmt.Errorf("%w (in a pod, check automountServiceAccountToken)", err)
		}
	}
	tlsConfig, err := tls.Reloader()
	if err != nil {
		return nil, err
	}
	if opts.Namespace == "" && tokenFile != "" {
		name, _ := os.ReadFile(filepath.Join(filepath.Dir(tokenFile), "namespace")) // New reports a missing namespace
		opts.Namespace = strings.TrimSpace(string(name))
	}
	t := newTransport(cfg.Dial, tlsConfig, tokenFile)
	client := &http.Client{
		Transport:     t,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	b, err := open(ctx, client, server, opts, t.close)
	if err != nil {
		t.close()
		return nil, err
	}
	return b, nil
}
