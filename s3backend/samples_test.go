package s3backend_test

import (
	"strings"
	"testing"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/service/s3"

	"github.com/locker/locker/internal/test/compat/sample"
	"github.com/locker/locker/internal/test/servertest"
)

// A row is an object's name and its content. The server dates it when it is loaded, which renews a ticket.
func TestSamples(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	sample.Run(t, "s3", func(t *testing.T, s sample.Sample) sample.Store {
		server := servertest.S3(t)
		cfg, err := config.LoadDefaultConfig(t.Context(), config.WithRegion("us-east-1")) // see TestMain
		servertest.Must(t, err)
		client := s3.NewFromConfig(cfg, func(o *s3.Options) {
			o.BaseEndpoint = aws.String("http://" + server.Addr)
			o.UsePathStyle = true
		})
		for _, row := range s.Rows(t) {
			object := &s3.PutObjectInput{Bucket: aws.String("test"), Key: &row[0], Body: strings.NewReader(row[1])}
			_, err := client.PutObject(t.Context(), object)
			servertest.Must(t, err)
		}
		return sample.Store{URL: server.URL}
	})
}
