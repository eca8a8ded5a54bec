package recipes

import (
	"context"

	"k8s.io/client-go/rest"

	"github.com/locker/locker/kubebackend"
)

// KubernetesBackend returns a backend that authenticates as client-go does, so kubeconfig files and
// exec plugins work. Pass it to locker.New, and close it after the Client.
func KubernetesBackend(ctx context.Context, config *rest.Config, namespace string) (*kubebackend.Backend, error) {
	config = rest.CopyConfig(config)
	// client-go takes 45 s to notice a dead HTTP/2 connection, and locks would expire meanwhile.
	config.NextProtos = []string{"http/1.1"}
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return nil, err
	}
	server, _, err := rest.DefaultServerUrlFor(config)
	if err != nil {
		return nil, err
	}
	return kubebackend.New(ctx, client, server.String(), kubebackend.Options{Namespace: namespace})
}
