package s3backend_test

import (
	"context"
	"fmt"
	"log"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker"
	"github.com/locker/locker/s3backend"
)

func Example() {
	server := newMock() // stands in for S3, which needs no endpoint
	defer server.Close()

	ctx := context.Background()
	client, err := locker.Open(ctx, "s3://bucket/billing?region=eu-west-1&endpoint="+server.URL)
	if err != nil {
		log.Panic(err)
	}
	defer client.Shutdown(context.Background())

	err = client.Do(ctx, "invoices", func(context.Context, *locker.Lock) error {
		fmt.Println("sending invoices")
		return nil
	})
	fmt.Println(err)
	// Output:
	// sending invoices
	// <nil>
}

func ExampleNew() {
	server := newMock() // stands in for S3, which needs no endpoint
	defer server.Close()

	ctx := context.Background()
	cfg, err := config.LoadDefaultConfig(ctx, config.WithRegion("eu-west-1"), config.WithBaseEndpoint(server.URL))
	if err != nil {
		log.Panic(err)
	}
	backend, err := s3backend.New(ctx, s3.NewFromConfig(cfg), "bucket", s3backend.Options{Prefix: "billing"})
	if err != nil {
		log.Panic(err)
	}
	defer backend.Close()
	client, err := locker.New(backend)
	if err != nil {
		log.Panic(err)
	}
	defer client.Shutdown(context.Background())

	fmt.Println(client.Ping(ctx))
	// Output: <nil>
}
