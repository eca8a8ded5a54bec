package etcdbackend_test

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/namespace"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/servertest"
)

func TestUnusableClients(t *testing.T) {
	t.Parallel()
	f := shared(t)
	embedded := clientv3.NewCtxClient(t.Context()) // as an embedded server's v3client.New builds it
	embedded.KV, embedded.Lease, embedded.Watcher = f.admin.KV, f.admin.Lease, f.admin.Watcher
	closed := f.client()
	must(t, closed.Close())
	for text, client := range map[string]*clientv3.Client{"embedded etcd": embedded, "closed": closed, "nil": nil} {
		wantPermanent(t, errOf(etcdbackend.New(t.Context(), client, etcdbackend.Options{})), text)
	}
}

func TestNamespacedClient(t *testing.T) {
	t.Parallel()
	f := shared(t)
	client := f.client()
	client.KV = namespace.NewKV(client.KV, "ours/")
	client.Watcher = namespace.NewWatcher(client.Watcher, "ours/")
	client.Lease = namespace.NewLease(client.Lease, "ours/")
	b := f.wrap(client)
	exercise(t, b)
	acquire(t, b, try("k"))
	cycle(t, f.open(), "k")
	wantIs(t, errOf(open(t, f.server.URL+"/ours/"+f.prefix).Acquire(t.Context(), try("k"))), locker.ErrHeld)
}

func TestGRPCProxyIsRefused(t *testing.T) {
	t.Parallel()
	f := private(t)
	proxy := servertest.EtcdProxy(t, f.server, "grpc-proxy")
	wantPermanent(t, openError(t, proxy.URL), "grpc-proxy is not supported")
	unlisted := servertest.EtcdProxy(t, f.server, "grpc-proxy", "--advertise-client-url=")
	wantPermanent(t, openError(t, unlisted.URL), "grpc-proxy is not supported")
	f.enableAuth()
	wantPermanent(t, openError(t, "etcd://root:s3cret@"+proxy.Addr), "grpc-proxy is not supported")
}

func TestGateway(t *testing.T) {
	t.Parallel()
	f := shared(t)
	exercise(t, open(t, servertest.EtcdProxy(t, f.server, "gateway").URL+"/"+f.prefix))
}
