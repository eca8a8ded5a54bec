package etcdbackend_test

import (
	"context"
	"fmt"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/locker/locker"
	"github.com/locker/locker/etcdbackend"
)

// The work presents its lock's token with each transaction.
func ExampleGuard_withLock() {
	ctx := context.Background()
	etcdClient, err := clientv3.New(clientv3.Config{Endpoints: []string{exampleAddr()}, Logger: zap.NewNop()})
	if err != nil {
		fmt.Println(err)
		return
	}
	defer etcdClient.Close()
	client, err := locker.Open(ctx, "etcd://"+exampleAddr())
	if err != nil {
		fmt.Println(err)
		return
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "cart/42", func(ctx context.Context, lock *locker.Lock) error {
		guard := etcdbackend.NewGuard(etcdClient)
		_, err := guard.Write(ctx, "fence/cart/42", lock.Token(), clientv3.OpPut("cart/42", "tea"))
		return err
	})
	fmt.Println("error:", err)
	// Output: error: <nil>
}
