package redisbackend_test

import (
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/locker/locker"
	"github.com/locker/locker/redisbackend/internal/transport"
)

// BenchmarkUniqueKeys acquires and releases a new key each time, from 64 goroutines.
func BenchmarkUniqueKeys(b *testing.B) {
	server := start(b, "--appendonly", "no")
	l, admin := open(b, server.URL), direct(b, server)
	client, err := locker.New(l)
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()
	serverCPU := func() float64 {
		info := transport.Info(admin.Info(b.Context(), "cpu").Val())
		user, _ := strconv.ParseFloat(info.Field("used_cpu_user"), 64)
		system, _ := strconv.ParseFloat(info.Field("used_cpu_sys"), 64)
		return user + system
	}
	var next atomic.Int64
	var workers sync.WaitGroup
	before := serverCPU()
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
	b.ReportMetric((serverCPU()-before)*1e9/float64(b.N), "server-ns/op")
}
