package kubebackend_test

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os/signal"
	"syscall"

	"github.com/locker/locker"
	"github.com/locker/locker/kubebackend"
)

// In a pod, one replica leads at a time.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	client, err := locker.Open(ctx, "kubernetes://")
	if err != nil {
		log.Print(err)
		return
	}
	defer client.Shutdown(context.Background())
	err = client.Lead(ctx, "scheduler", func(ctx context.Context, lock *locker.Lock) error {
		log.Println("leading with token", lock.Token())
		<-ctx.Done()
		return nil
	})
	log.Print(err)
}

func ExampleNew() {
	server := startMock() // stands in for kubectl proxy
	defer server.Close()

	ctx := context.Background()
	backend, err := kubebackend.New(ctx, http.DefaultClient, server.URL, kubebackend.Options{Namespace: "jobs"})
	if err != nil {
		log.Fatal(err)
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Shutdown(context.Background())
	err = client.Do(ctx, "report", func(context.Context, *locker.Lock) error {
		fmt.Println("writing the report")
		return nil
	})
	fmt.Println(err)
	// Output:
	// writing the report
	// <nil>
}
