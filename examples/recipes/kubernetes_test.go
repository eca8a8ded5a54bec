package recipes_test

import (
	"context"
	"errors"
	"net"
	"net/url"
	"testing"
	"time"

	"k8s.io/client-go/rest"

	"github.com/locker/locker"
	"github.com/locker/locker/conformance"
	"github.com/locker/locker/examples/recipes"
	"github.com/locker/locker/internal/test/servertest"
)

type dialFunc = func(ctx context.Context, network, addr string) (net.Conn, error)

// restConfig returns the configuration of the server's service account.
func restConfig(tb testing.TB, server *servertest.KubeServer, dial dialFunc) *rest.Config {
	tb.Helper()
	u, err := url.Parse(server.URL)
	if err != nil {
		tb.Fatal(err)
	}
	return &rest.Config{
		Host:            server.Addr,
		BearerTokenFile: u.Query().Get("token_file"),
		TLSClientConfig: rest.TLSClientConfig{CAFile: u.Query().Get("ca")},
		Dial:            dial,
	}
}

func TestKubernetesBackend(t *testing.T) {
	t.Parallel()
	server := servertest.Kubernetes(t)
	network := conformance.NewNetwork()
	defer network.Close()
	backend, err := recipes.KubernetesBackend(t.Context(), restConfig(t, server, network.DialContext), "default")
	if err != nil {
		t.Fatal(err)
	}
	defer backend.Close()
	lease, err := backend.Acquire(t.Context(), locker.Request{Key: "report", ID: "one", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}

	byURL, err := locker.Open(t.Context(), server.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer byURL.Close()
	if _, err := byURL.Acquire(t.Context(), "report", locker.WithNoWait()); !errors.Is(err, locker.ErrHeld) {
		t.Fatalf("Acquire by another client = %v, want ErrHeld", err)
	}

	// A request that hangs must not take the next one with it, as it would on a shared connection.
	before := network.Stats().Dials
	network.Hang()
	for range before + 1 {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, _ = backend.Extend(ctx, lease)
		cancel()
	}
	network.Heal()
	if err := backend.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
	if dials := network.Stats().Dials; dials <= before {
		t.Errorf("renewals on hanging connections opened no new one (%d in all)", dials)
	}
}
