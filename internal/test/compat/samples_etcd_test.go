package compat

import (
	"context"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/locker/locker/etcdbackend"
	"github.com/locker/locker/internal/test/compat/sample"
	"github.com/locker/locker/internal/test/servertest"
)

// A row is "put KEY VALUE", "lease KEY VALUE" for a key with a lease, or "revision N". Tokens are
// revisions, so each sample needs a new server.
func TestEtcdSamples(t *testing.T) {
	sample.Run(t, "etcd", func(t *testing.T, s sample.Sample) sample.Store {
		t.Parallel()
		ctx := t.Context()
		server := servertest.Etcd(t, servertest.EtcdOptions{Private: true})
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{server.Addr}})
		must(t, err)
		t.Cleanup(func() { _ = client.Close() })
		lease, err := client.Grant(ctx, int64(sample.TicketTTL.Seconds()))
		must(t, err)
		for _, row := range s.Rows(t) {
			switch row[0] {
			case "put":
				_, err = client.Put(ctx, row[1], row[2])
			case "lease":
				_, err = client.Put(ctx, row[1], row[2], clientv3.WithLease(lease.ID))
			case "revision":
				advanceRevision(t, client, row[1])
			default:
				t.Fatalf("unknown command %q", row[0])
			}
			must(t, err)
		}
		read := func(ctx context.Context, key string, token uint64) ([]byte, error) {
			resp, err := etcdbackend.NewGuard(client).Write(ctx, key+"/fence", token, clientv3.OpGet(key))
			if err != nil {
				return nil, err
			}
			return resp.Responses[1].GetResponseRange().Kvs[0].Value, nil
		}
		return sample.Store{URL: server.URL, Guard: checkValue(read)}
	})
}

// advanceRevision writes an unrelated key until the server has reached a revision.
func advanceRevision(t *testing.T, client *clientv3.Client, revision string) {
	want, err := strconv.ParseInt(revision, 10, 64)
	must(t, err)
	for {
		resp, err := client.Get(t.Context(), "filler")
		must(t, err)
		if resp.Header.Revision >= want {
			return
		}
		_, err = client.Put(t.Context(), "filler", "")
		must(t, err)
	}
}
