package s3backend_test

import (
	"testing"

	"github.com/locker/locker/internal/test/servertest"
	"github.com/locker/locker/internal/test/servertest/quiettest"
)

func TestQuietServiceLogsNothing(t *testing.T) {
	servertest.Long(t)
	t.Parallel()
	quiettest.Run(t, servertest.S3(t).URL+"&cleanup=true")
}
