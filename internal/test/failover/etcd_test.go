package failover

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/etcdtest"
)

func etcdCluster(t *testing.T, _ time.Duration) deployment {
	cluster := servertest.EtcdThree(t)
	app := etcdtest.Direct(t, cluster.URL)
	leader := func() int {
		i, err := cluster.Leader(t.Context())
		servertest.Must(t, err)
		return i
	}
	return deployment{
		url: cluster.URL,
		crash: func(f fault) {
			i := leader()
			servertest.Must(t, f(cluster.Members[i], t.Context()))
			app.SetEndpoints(slices.Delete(app.Endpoints(), i, i+1)...) // etcd's client keeps using a silent member
		},
		maintain: func() { // a rolling restart
			first := leader()
			for i := range cluster.Members {
				servertest.Must(t, cluster.Members[(first+i)%len(cluster.Members)].Restart(t.Context()))
			}
		},
		write: func(ctx context.Context) error {
			_, err := app.Put(ctx, "orders", "1")
			return err
		},
	}
}
