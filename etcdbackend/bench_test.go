package etcdbackend_test

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/internal/test/servertest"
)

func BenchmarkUniqueKeys(b *testing.B) {
	client, err := locker.Open(b.Context(), servertest.Etcd(b, servertest.EtcdOptions{Private: true}).URL)
	servertest.Must(b, err)
	defer client.Close()
	var next atomic.Int64
	var workers sync.WaitGroup
	b.ReportAllocs()
	b.ResetTimer()
	for range 64 {
		workers.Go(func() {
			for i := next.Add(1); i <= int64(b.N); i = next.Add(1) {
				lock, err := client.Acquire(b.Context(), strconv.FormatInt(i, 10))
				if err == nil {
					err = lock.Release(b.Context())
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	workers.Wait()
}
